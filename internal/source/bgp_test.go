package source_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

// bgpFields makes objects of the kinds for BGP, for a fuzzer.
func bgpFields(c *choices, selectors func() []fields) (all []fields) {
	add := func(kind string, spec fields) {
		all = append(all, apiFields(metallb.APIVersion, kind, "metallb-system", pick(c, "web", "db", "a"), nil,
			fields{"spec": spec}))
	}
	for range c.below(4) {
		add("BGPPeer", fields{"myASN": pick(c, 1, 2, 0), "peerASN": 2, "peerAddress": c.text("ip"),
			"holdTime": c.text("duration"), "keepaliveTime": pick(c, "", c.text("duration")), "nodeSelectors": selectors(),
			"bfdProfile": pick(c, "", "web"), "dualStackAddressFamily": pick(c, false, true)})
		add("BGPAdvertisement", fields{"aggregationLength": pick(c, 32, 24, 0, -1, 33), "localPref": c.below(2),
			"aggregationLengthV6": pick(c, 128, 0, 64, -1), "communities": c.texts(2, "community"),
			"peers": c.texts(1, "word"), "nodeSelectors": selectors()})
		add("BFDProfile", fields{"minimumTtl": pick(c, 254, 1, 0)})
		add("Community", fields{"communities": []fields{{"name": "a", "value": c.text("community")}}})
	}
	return all
}

// withBGP returns a Builder whose only configuration of load balancers is one object.
func withBGP(t *testing.T, kind, spec string) *source.Builder {
	t.Helper()
	var u unstructured.Unstructured
	if err := yaml.Unmarshal(fmt.Appendf(nil, "{apiVersion: metallb.io/v1beta1, kind: %s, spec: {%s}, "+
		"metadata: {namespace: metallb-system, name: x}}", kind, spec), &u); err != nil {
		t.Fatal(err)
	}
	b := complete()
	b.Update(func(batch *source.Batch) {
		batch.PoolConfigs.Replace(nil)
		batch.MetalLBPods.Replace(nil)
		noCustomPools(batch)
		for _, k := range source.BGPKinds() {
			if k.Name == kind {
				k.Objects(batch).Set(metallb.DecodeBGPObject(&u))
			}
		}
	})
	return b
}

const (
	asns    = "myASN: 1, peerASN: 2, "
	address = "peerAddress: 192.0.2.1, "
	peer    = asns + address
)

func TestTheFieldsOfAPeer(t *testing.T) {
	for spec, want := range map[string]string{
		peer:                                      "192.0.2.1 port=179 as=2 local-as=1 hold=1m30s keepalive=30s\n",
		peer + "holdTime: 10.9s":                  "hold=10s keepalive=3s",
		peer + "holdTime: 0s":                     "hold=0s keepalive=0s",
		peer + "holdTime: 0m":                     "NotServed: the hold time is 0s",
		peer + "keepaliveTime: 2s":                "hold=6s keepalive=2s",
		peer + "holdTime: 9s, keepaliveTime: 0s":  "hold=9s keepalive=3s",
		peer + "holdTime: 9s, keepaliveTime: 1ms": "hold=9s keepalive=1s",
		peer + "holdTime: 24h":                    "NotServed: the hold time is shortened to 65535s",
		peer + "localASN: 4294967295":             "as=2 local-as=4294967295",
		peer + "disableMP: true":                  "NotServed: spec.disableMP has no effect",
		peer + "sourceAddress: '2001:db8::1'":     "NotServed: spec.sourceAddress has no effect",
		peer + "routerID: '2001:db8::1'":          "NotServed: spec.routerID has no effect",
		peer + "colour: red":                      `NotServed: the unknown field "spec.colour" has no effect`,
		peer + "passwordSecret: {namespace: a}":   "NotServed: spec.passwordSecret has no effect",
		asns + "peerAddress: '::ffff:192.0.2.1'":  "peer x 192.0.2.1 port",
		asns + "interface: eth1, vrf: red":        "peer x eth1 port=179 as=2 local-as=1 hold=1m30s keepalive=30s vrf=red",

		address + "myASN: 1, dynamicASN: external":                     "as=0 local-as=1",
		address + "myASN: 1, dynamicASN: internal":                     "as=1 local-as=1",
		address + "myASN: 1, dynamicASN: internal, ebgpMultiHop: true": "NotServed: spec.ebgpMultiHop has no effect",
		peer + "password: " + strings.Repeat("x", 80):                  "keepalive=30s password\n",
	} {
		s := withBGP(t, "BGPPeer", spec).Current()
		if got := text(s); !strings.Contains(got, want) || len(s.LoadBalancing.Peers) != 1 {
			t.Errorf("%s: want a peer and %q in\n%s", spec, want, got)
		}
	}
}

func TestAnInvalidObjectForBGPIsReportedAndIsNoProblemOfThePools(t *testing.T) {
	for _, tt := range []struct{ kind, spec, want string }{
		{"BGPPeer", address + "peerASN: 2", "spec.myASN is missing"},
		{"BGPPeer", address + "myASN: 1", "spec.peerASN is missing"},
		{"BGPPeer", address + "myASN: 1, dynamicASN: any", "must be internal or external"},
		{"BGPPeer", address + "myASN: 1, peerASN: 1, ebgpMultiHop: true", "spec.ebgpMultiHop is for eBGP"},
		{"BGPPeer", address + "myASN: 4294967296", "spec.myASN must be a number from 0 to 4294967295"},
		{"BGPPeer", asns, "spec.peerAddress is missing"},
		{"BGPPeer", asns + "peerAddress: router", `spec.peerAddress: "router" is not an IP address`},
		{"BGPPeer", asns + "peerAddress: 'fe80::1%eth0'", "is not an IP address"},
		{"BGPPeer", peer + "dynamicASN: external", "spec.peerASN and spec.dynamicASN are both set"},
		{"BGPPeer", peer + "interface: eth0", "spec.peerAddress and spec.interface are both set"},
		{"BGPPeer", peer + "holdTime: 2s", "must be 0s or at least 3s"},
		{"BGPPeer", peer + "holdTime: '90'", `spec.holdTime: "90" is not a duration`},
		{"BGPPeer", peer + "holdTime: 3s, keepaliveTime: 4s", "must not be longer than spec.holdTime"},
		{"BGPPeer", peer + "connectTime: 1500ms", "whole number of seconds"},
		{"BGPPeer", peer + "nodeSelectors: [{matchExpressions: [{key: a, operator: Is}]}]", "spec.nodeSelectors[0]"},
		{"BGPPeer", peer + "password: 4711", "spec.password must be a string"},
		{"BGPPeer", peer + "password: a4711, passwordSecret: {name: a}", "are both set"},
		{"BGPPeer", peer + "password: a4711" + strings.Repeat("x", 76), "longer than 80 bytes"},
		{"BFDProfile", "receiveInterval: 9", "spec.receiveInterval is 9; it must be from 10 to 60000"},
		{"BFDProfile", "detectMultiplier: 256", "from 2 to 255"},
		{"BFDProfile", "minimumTtl: 255", "from 1 to 254"},
		{"Community", "communities: [{name: a, value: '1:65536'}]", "spec.communities[0].value"},
		{"Community", "communities: [{name: a, value: '1:1'}, {name: a, value: '1:2'}]", "defined twice"},
		{"BGPAdvertisement", "communities: ['1:2:3']", "neither a known alias nor a community"},
		{"BGPAdvertisement", "communities: ['large:1:2']", "neither a known alias nor a community"},
		{"BGPAdvertisement", "communities: [" + repeated(201, "'1:#'", ",") + "]", "the limit is 200"},
		{"BGPAdvertisement", "aggregationLength: 33", "from 0 to 32"},
		{"BGPAdvertisement", "aggregationLengthV6: -1", "from 0 to 128"},
		{"BGPAdvertisement", "asPathPrepend: 11", "from 0 to 10"},
		{"BGPAdvertisement", "aggregationLength: 24, serviceSelectors: [{}]", "cannot be used with an aggregation length"},
		{"BGPAdvertisement", "peers: all", "spec.peers must be a list"},
	} {
		l := withBGP(t, tt.kind, tt.spec).Current().LoadBalancing
		if len(l.Notes) != 1 || l.Notes[0].Reason != model.InvalidConfig || !strings.Contains(l.Notes[0].Text, tt.want) ||
			strings.Contains(l.Notes[0].Text, "4711") || len(l.Peers) > 0 || l.Problem != "" || len(l.Objects) != 1 {
			t.Errorf("%.100s: want %q, got %+v", tt.spec, tt.want, l)
		}
	}
}

func TestAFaultyEntryOfTheConfigMapIsReportedWithoutItsPassword(t *testing.T) {
	const entry = "peers:\n- {my-asn: 1, peer-asn: 2, peer-address: 192.0.2.1, "
	for text, want := range map[string]string{
		entry + "hold-time: 1s}":                           "line 2: hold-time is 1s; it must be 0s or at least 3s",
		entry + "peer-port: 65536}":                        "line 2: a value in peers must be a number from 0 to 65535",
		entry + "bfd-profile: fast}":                       `line 2: bfd-profile: there is no valid profile "fast"`,
		entry + "node-selectors: [{matchLabels: {a: b}}]}": `line 2: unknown key "matchLabels"`,
		entry + "password:a4711}":                          `line 2: unknown key "password:..."`,
		entry + "password: [a4711]}":                       "line 2: an entry of peers has a key twice, or mixes up",
		entry + "password: !!int a4711}":                   "line 2: an entry of peers has a key twice, or mixes up",
		entry + "password: *a4711}":                        "a value begins with *",
		"peers: {}":                                        "line 1: peers must be a list",
		"bfd-profiles: [{}]":                               "line 1: a BFD profile has no name",
		"bfd-profiles: [{name: a}, {name: a}]":             `line 1: duplicate definition of BFD profile "a"`,
		"bfd-profiles: [{name: a, minimum-ttl: 0}]":        "line 1: minimum-ttl is 0",
		"bgp-communities: {a: b}":                          `line 1: "b" is not a community`,
		"bgp-communities: [a]":                             "line 1: bgp-communities must be a mapping",
	} {
		c := pools(t, text)
		if got := fmt.Sprint(c.Err, c.BGPErrors); !strings.Contains(got, want) || strings.Contains(got, "4711") {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestAPasswordIsInNoFormOfTheConfiguration(t *testing.T) {
	s := withBGP(t, "BGPPeer", peer+"password: a4711").Current()
	encoded, err := json.Marshal(s.LoadBalancing)
	all := fmt.Sprintf("%s %s %+v %#[3]v", text(s), encoded, s.LoadBalancing)
	if err != nil || s.LoadBalancing.Peers[0].Session.Password != "a4711" || strings.Contains(all, "4711") {
		t.Errorf("%v: %s", err, all)
	}
}

func TestTheConfigurationIsUnknownUntilAllListsForBGPWereRead(t *testing.T) {
	lists := []func(*source.Batch){func(b *source.Batch) { b.BGPSecrets.Replace(nil) }}
	objects := map[string][]*metallb.BGPObject{"BGPPeer": {metallb.DecodeBGPObject(&unstructured.Unstructured{
		Object: map[string]any{"kind": "BGPPeer",
			"metadata": map[string]any{"namespace": metallb.PoolConfigNamespace, "name": "router"},
			"spec": map[string]any{"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1",
				"passwordSecret": map[string]any{"name": "md5"}}}})}}
	for _, k := range source.BGPKinds() {
		lists = append(lists, func(b *source.Batch) { k.Objects(b).Replace(objects[k.Name]) })
	}
	for last := range lists {
		b := complete()
		b.Update(func(b *source.Batch) {
			b.PoolConfigs.Replace(nil)
			b.AddressPools.Replace(nil)
			b.L2Advertisements.Replace(nil)
			b.MetalLBPods.Replace(nil)
			b.MetalLBChartPods.Replace(nil)
		})
		for _, list := range slices.Concat(lists[:last], lists[last+1:]) {
			b.Update(list)
		}
		early := b.Current().LoadBalancing
		if b.Update(lists[last]); early != nil || b.Current().LoadBalancing == nil {
			t.Errorf("list %d: %v before it, and %v after it", last, early, b.Current().LoadBalancing)
		}
	}
}

func TestALabelledNodeIsTakenOverWhenItsSpeakerIsGone(t *testing.T) {
	b := withBGP(t, "BGPPeer", peer)
	label := func(name, value string) func(*source.Batch) {
		return func(b *source.Batch) {
			b.Nodes.Set(source.ConvertNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name,
				Labels: map[string]string{model.BGPNodeLabel: value}}}))
		}
	}
	pod := func(key, component, node string, deleted *metav1.Time) func(*source.Batch) {
		running := []corev1.ContainerStatus{{State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}
		o := &corev1.Pod{Spec: corev1.PodSpec{NodeName: node}, Status: corev1.PodStatus{ContainerStatuses: running},
			ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: component + node, DeletionTimestamp: deleted,
				Labels: map[string]string{"app": "metallb", key: component}}}
		return func(b *source.Batch) { source.Store(b, &b.MetalLBPods, source.Convert(o, source.ConvertMetalLBPod)) }
	}
	gone := func(b *source.Batch) {
		b.MetalLBPods.Delete(model.ObjectName{Namespace: "metallb-system", Name: "speakerb"})
	}
	for i, step := range []struct {
		edit func(*source.Batch)
		want string
	}{
		{label("b", "true"), ""}, // MetalLB does not run
		{pod("component", "controller", "b", nil), "b"},
		{label("a", "true"), "a b"},
		{label("c", "false"), "a b"},
		{pod("app.kubernetes.io/component", "speaker", "a", nil), "b"},
		{pod("component", "speaker", "b", new(metav1.Now())), ""},
		{gone, "b"},
		{label("b", ""), ""},
	} {
		b.Update(step.edit)
		if got := strings.Join(b.Current().LoadBalancing.TakenOverNodes, " "); got != step.want {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
}

func TestNodesKeepTheLabelsThatBGPSelectsBy(t *testing.T) {
	const selector = "nodeSelectors: [{matchLabels: {rack: a}}]"
	for kind, spec := range map[string]string{"BGPPeer": peer + selector, "BGPAdvertisement": selector} {
		b := withBGP(t, kind, spec)
		b.Update(func(b *source.Batch) {
			b.Nodes.Set(&model.Node{Name: "n", Labels: map[string]string{"rack": "a", "other": "b"}})
		})
		if got := b.Current().NodeByName("n").Labels; len(got) != 1 || got["rack"] != "a" {
			t.Errorf("%s: got %v", kind, got)
		}
	}
}

func TestAPeerThatCannotBeReadIsSetAsideAndKeepsItsSession(t *testing.T) {
	b := withBGP(t, "BGPPeer", peer)
	var u unstructured.Unstructured
	u.SetKind("BGPPeer")
	u.SetNamespace("metallb-system")
	u.SetName("x")
	b.Update(func(b *source.Batch) {
		source.Store(b, &b.BGPPeers,
			source.Convert(&u, func(*unstructured.Unstructured) (*metallb.BGPObject, bool) { panic("on purpose") }))
	})
	if s := b.Current(); len(s.Quarantined) != 1 || len(s.LoadBalancing.Peers) != 1 || len(s.LoadBalancing.Notes) != 1 {
		t.Errorf("got %v and %+v", s.Quarantined, s.LoadBalancing)
	}
}

func TestThePasswordInASecretEndsBeforeItsNewline(t *testing.T) {
	for _, text := range []string{"sesame ", "sesame \n", "sesame \r\n"} {
		b := withBGP(t, "BGPPeer", peer+"passwordSecret: {name: md5}")
		secret, _ := metallb.ConvertBGPSecret(&corev1.Secret{Data: map[string][]byte{"password": []byte(text)},
			ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "md5"}})
		b.Update(func(b *source.Batch) { b.BGPSecrets.Replace([]metallb.BGPSecret{secret}) })
		if got := string(b.Current().LoadBalancing.Peers[0].Session.Password); got != "sesame " {
			t.Errorf("%q gives the password %q", text, got)
		}
	}
}
