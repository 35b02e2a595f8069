package preflight_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/migrate/preflight"
	"minato/test/kit/preflighttest"
)

func TestFindingsAboutTheSwitchFromMetalLB(t *testing.T) {
	const (
		namespace = "metallb-system"
		peer      = "peerASN: 64501"
		ecmp      = "differs ecmp"
		iBGP      = "peerASN: 64500"
	)
	second := object("v1", "Node", "", "n2", "spec: {}")
	layer2 := object("metallb.io/v1beta1", "L2Advertisement", namespace, "lan", "spec: {}")
	extras := object("v1", "ConfigMap", namespace, "bgpextras", "data: {extras: 'router bgp 1'}")
	own := object("frrk8s.metallb.io/v1beta1", "FRRConfiguration", namespace, "uplink", "spec: {}")
	// release runs one in a mode. With ipv6, the Service has only that family, and the peer has only IPv4.
	release := func(tag, mode string, more ...string) []string {
		return append(more, "{name: speaker, env", "{name: speaker, image: 'speaker:"+tag+"', env", "native", mode)
	}
	ipv6 := []string{"198.51.100.0/24", "'2001:db8::/64'", "198.51.100.1", "'2001:db8::1'", "10.96.0.80", "'fd00::80'",
		"IPv4", "IPv6", "10.244.0.5", "'fd01::5'"}
	excluded := []string{"labels: {}", "labels: {node.kubernetes.io/exclude-from-external-load-balancers: ''}"}
	local := []string{"Policy: Cluster", "Policy: Local"}
	status := func(kind, rest string) string {
		return object("metallb.io/v1beta1", kind, namespace, "a",
			"status: {serviceNamespace: shop, serviceName: web, "+rest+"}")
	}
	const changes = "blocks changes, " + ecmp
	for name, c := range map[string]struct {
		replace, first    []string // in MetalLB's objects, and in those of the first node
		more, want, words string
	}{
		"BGP":            {want: ecmp, words: "--switch loadbalancer"},
		"layer 2 only":   {replace: []string{"kind: BGP", "kind: Other"}, more: layer2},
		"layer 2 beside": {more: layer2, want: ecmp + ", differs layer2", words: "198.51.100.1 (shop/web)"},
		"no memberlist":  {replace: []string{"METALLB_ML_LABELS", "X"}, more: layer2, want: "blocks layer2, " + ecmp},
		"policy Local":   {replace: []string{"Policy: Cluster", "Policy: Local"}, want: ecmp + ", differs single-path"},
		"iBGP":           {replace: []string{peer, iBGP}, want: "differs local-pref, " + ecmp},
		"iBGP with FRR":  {replace: []string{peer, iBGP, "native", "frr"}, want: ecmp},
		"localPref":      {replace: []string{peer, iBGP, "all}, spec: {}", "all}, spec: {localPref: 50}"}, want: ecmp},
		"graceful restart": {replace: []string{peer, peer + ", enableGracefulRestart: true"}, want: ecmp,
			words: "with graceful restart, the peers router"},
		"BFD echo": {replace: []string{peer, peer + ", bfdProfile: fast"}, want: "differs config, " + ecmp, words: "echo",
			more: object("metallb.io/v1beta1", "BFDProfile", namespace, "fast", "spec: {echoMode: true}")},
		"a wrong peer": {replace: []string{"192.0.2.1", "nowhere"}, want: "blocks config",
			words: "BGPPeer metallb-system/router"},
		"no hold time": {replace: []string{peer, peer + ", holdTime: 0s"}, want: "differs config, " + ecmp, words: "90s"},

		"IPv6 over IPv4 with an old FRR": {replace: release("v0.14.9", "frr", ipv6...), want: changes,
			words: "v0.14.9 sends these routes over a session of the other IP family, and minato would not: 2001:db8::1/128"},
		"the same with an unknown release": {replace: release("main", "frr", ipv6...), want: changes},
		"the same with a new FRR":          {replace: release("v0.15.2", "frr", ipv6...), want: ecmp},
		"the same without FRR":             {replace: release("v0.14.9", "native", ipv6...), want: ecmp},
		"the same with both families": {want: ecmp,
			replace: append(release("v0.14.9", "frr", ipv6...), peer, peer+", dualStackAddressFamily: true")},
		"the same with disableMP": {want: "differs config, " + ecmp,
			replace: append(release("v0.14.9", "frr", ipv6...), peer, peer+", disableMP: true")},
		"pods on an excluded node, before that counted": {replace: release("v0.13.12", "native", local...), first: excluded,
			want: "blocks changes, differs nodes, " + ecmp, words: "any more: 198.51.100.1/32 to peer router"},
		"pods on an excluded node": {replace: release("v0.14.0", "native", local...), first: excluded,
			want: ecmp},
		"an aggregate beyond its pool": {want: "blocks changes, differs config, " + ecmp, words: "198.51.100.0/24 to peer",
			replace: []string{"198.51.100.0/24", "198.51.100.1-198.51.100.9", "all}, spec: {}",
				"all}, spec: {aggregationLength: 24}"}},
		"an address that minato would take back": {want: changes, words: "would lose an address: 198.51.100.1 (shop/web",
			replace: []string{"type: LoadBalancer,", "type: LoadBalancer, loadBalancerIP: 198.51.100.2,"}},
		"MetalLB's status agrees": {more: status("ServiceBGPStatus", "node: n1, peers: [router]"), want: ecmp},
		"its status has another peer": {more: status("ServiceBGPStatus", "node: n1, peers: [router, spare]"), want: changes,
			words: "shop/web from n1 to spare"},
		"its status has a peer of the other family": {replace: release("v0.15.2", "frr", ipv6...), want: ecmp,
			more: status("ServiceBGPStatus", "node: n1, peers: [router]")},
		"its status has layer 2": {more: status("ServiceL2Status", "node: n1"), want: changes},

		"a password": {replace: []string{peer, peer + ", passwordSecret: {name: md5}"}, want: ecmp},
		"no pool":    {replace: []string{"100.0/24", "101.0/24"}, want: "blocks config, " + ecmp, words: "in no pool"},
		"the old format": {replace: []string{"kind: BGP", "kind: Other", "kind: IPAddress", "kind: Another"}, want: ecmp,
			more: object("v1", "ConfigMap", namespace, "config", "data: {config: '{peers: [{my-asn: 1, peer-asn: 2, "+
				"peer-address: 192.0.2.1}], address-pools: [{name: a, protocol: bgp, addresses: [198.51.100.0/24]}]}'}")},
		"FRR's extras":       {replace: []string{"native", "frr"}, more: extras, want: "blocks frr, " + ecmp},
		"extras without FRR": {more: extras, want: ecmp},
		"frr-k8s":            {replace: []string{"native", "frr-k8s"}, more: preflighttest.FRRK8sManifests, want: ecmp},
		"frr-k8s of its own": {more: preflighttest.FRRK8sManifests + own, want: ecmp},
		"an FRRConfiguration": {replace: []string{"native", "frr-k8s"}, more: preflighttest.FRRK8sManifests + own,
			want: "blocks frr, " + ecmp, words: "lost: metallb-system/uplink"},
		"a node without a speaker": {want: "differs nodes, " + ecmp, words: "BGP sessions: n3",
			more: object("v1", "Node", "", "n3", "spec: {taints: [{key: gpu, effect: NoSchedule}]}")},
		"a cordoned node": {want: ecmp,
			more: object("v1", "Node", "", "n3",
				"spec: {taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule}]}")},
		"the operator": {want: "blocks managed, " + ecmp,
			replace: []string{"name: speaker}\n", "name: speaker, ownerReferences: [{kind: MetalLB, controller: true}]}\n"}},
		"another class": {replace: []string{"{name: speaker, env", "{name: speaker, args: [--lb-class=lan], env"},
			more: agents(""), want: "blocks metallb, " + ecmp},
		"stopped": {replace: []string{"containers: [{name: sp",
			"nodeName: " + preflight.StoppedNodeName + "\n      containers: [{name: sp"},
			want: "blocks unserved", words: "MetalLB is stopped"},
	} {
		r := check(t, strings.NewReplacer(c.first...).Replace(kubeadmCluster(t))+second+
			strings.NewReplacer(c.replace...).Replace(preflighttest.MetalLBManifests)+c.more)
		var got []string
		for _, f := range r.Findings {
			if f.Level != preflight.Note && (f.Component == preflight.LoadBalancer || f.Component == preflight.AllComponents) {
				got = append(got, fmt.Sprint(f.Level, " ", f.Topic))
			}
		}
		var text strings.Builder
		if err := r.WriteText(&text); err != nil || strings.Join(got, ", ") != c.want ||
			!strings.Contains(text.String(), c.words) {
			t.Errorf("%s: got %q, want %q and the words %q:\n%s", name, got, c.want, c.words, &text)
		}
	}
}
