package policy_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source/kube"
	"minato/test/kit/policies"
	"minato/test/kit/testenv"
)

// sets imitates the kernel. Its keys are elements without their values.
type sets map[policy.Element][2]uint32

func (s sets) apply(t *testing.T, step policy.Step) sets {
	t.Helper()
	s = maps.Clone(s)
	for _, op := range step {
		key := op.Element
		key.Value = [2]uint32{}
		if _, has := s[key]; has != op.Delete {
			t.Fatalf("the kernel would refuse %+v", op)
		}
		if s[key] = op.Value; op.Delete {
			delete(s, key)
		}
	}
	return s
}

type connection struct {
	from, to netip.Addr
	protocol model.Protocol
	port     uint16
}

func (c connection) ends(d netpol.Direction) (pod, peer netip.Addr) {
	if d == netpol.Egress {
		return c.from, c.to
	}
	return c.to, c.from
}

// allows does what the rules do. It reads the subject from one state, and the rest from the same or a later one.
func (s sets) allows(later sets, d netpol.Direction, c connection) bool {
	pod, peer := c.ends(d)
	both, isPod := s[policy.Element{Set: policy.PodSubjectMap, Addrs: netip.PrefixFrom(pod, pod.BitLen())}]
	subject := both[map[netpol.Direction]int{netpol.Ingress: 1}[d]]
	if !isPod || subject == 0 {
		return true
	}
	classes := []uint32{0}
	for bits := peer.BitLen(); bits >= 0 && len(classes) == 1; bits -= policy.PrefixStride {
		if class, ok := later[policy.Element{Set: policy.PeerClassMap, Addrs: netip.PrefixFrom(peer, bits).Masked()}]; ok {
			classes = append(classes, class[0])
		}
	}
	return slices.ContainsFunc(classes, func(class uint32) bool {
		list, number := later[policy.Element{Set: policy.GrantMap, Key: [2]uint32{subject, class}}][0],
			uint32(c.protocol)<<16|uint32(c.port)
		_, port := later[policy.Element{Set: policy.PortSet, Key: [2]uint32{list, number}}]
		_, page := later[policy.Element{Set: policy.PortPageSet, Key: [2]uint32{list, number &^ 0xff}}]
		return list == policy.AllPortsListID || port || page
	})
}

// world has everything that a Plan was told.
type world policy.Changes

func (w world) allows(d netpol.Direction, c connection) bool {
	end := func(a netip.Addr) netpol.Endpoint {
		e := netpol.Endpoint{AddrRange: netip.PrefixFrom(a, a.BitLen())}
		if m := w.Members[a]; m != nil {
			e.Pod = m.Pod
		}
		return e
	}
	var all []model.NetworkPolicy
	for _, p := range w.Policies {
		if p != nil {
			all = append(all, *p)
		}
	}
	return netpol.Decide(all, d, netpol.Connection{From: end(c.from), To: end(c.to), Port: c.port,
		Protocol: c.protocol}).Allowed == netpol.Yes
}

func (w world) passes(c connection) bool {
	return w.allows(netpol.Egress, c) && w.allows(netpol.Ingress, c)
}

type draw struct{ policies.Source }

func newDraw(seed uint64) draw {
	return draw{policies.Source{Rand: rand.New(rand.NewPCG(seed, 0)), Namespaces: []string{"one", "two"},
		Blocks: []networkingv1.IPBlock{{CIDR: "0.0.0.0/0", Except: []string{"10.0.0.0/7", "192.0.2.9/32"}},
			{CIDR: "10.244.0.0/22", Except: []string{"10.244.1.2/31"}}, {CIDR: "192.0.2.8/29"}, {CIDR: "::/0"},
			{CIDR: "fd00::/62", Except: []string{"fd00:0:0:1::4/126"}}}}}
}

// addr returns an address for a pod, or one outside.
func (d draw) addr(ipv6, outside bool) netip.Addr {
	format := map[[2]bool]string{{false, false}: "10.244.1.%d", {false, true}: "192.0.2.%d",
		{true, false}: "fd00:0:0:1::%d", {true, true}: "2001:db8::%d"}[[2]bool{ipv6, outside}]
	return netip.MustParseAddr(fmt.Sprintf(format, 2+d.IntN(8)))
}

func (d draw) member() *policy.Member {
	namespace := policies.Pick(d.Rand, d.Namespaces...)
	return &policy.Member{Pod: netpol.NewPod(namespace,
		map[string]string{netpol.NamespaceNameLabel: namespace, "team": policies.Pick(d.Rand, "red", "blue")},
		map[string]string{"app": policies.Pick(d.Rand, "a", "b", "c"),
			policies.Pick(d.Rand, "tier", "other"): policies.Pick(d.Rand, "front", "back")},
		[]model.Port{{Name: policies.Pick(d.Rand, "web", "data"), Protocol: policies.Pick(d.Rand, model.TCP, model.UDP),
			Port: policies.Pick[uint16](d.Rand, 8080, 8081)}})}
}

// changes replaces or deletes some policies, or one member.
func (d draw) changes(t *testing.T) policy.Changes {
	c := policy.Changes{Policies: map[model.ObjectName]*model.NetworkPolicy{}, Members: map[netip.Addr]*policy.Member{}}
	if d.IntN(2) == 0 {
		c.Members[d.addr(d.IntN(2) == 0, false)] = policies.Pick(d.Rand, d.member(), d.member(), d.member(), nil)
		return c
	}
	for _, o := range d.Policies(policies.Pick(d.Rand, "p", "q"), 1+d.IntN(2)) {
		p, err := kube.ConvertNetworkPolicy(o)
		if err != nil {
			t.Fatal(err)
		}
		c.Policies[model.ObjectName{Namespace: p.Namespace, Name: p.Name}] = policies.Pick(d.Rand, &p, &p, nil)
	}
	return c
}

func (d draw) connection() connection {
	ipv6 := d.IntN(2) == 0
	return connection{d.addr(ipv6, d.IntN(5) == 0), d.addr(ipv6, d.IntN(5) == 0),
		policies.Pick(d.Rand, model.TCP, model.UDP, model.SCTP, 1), policies.Pick[uint16](d.Rand, 53, 80, 700, 8080, 8081, 9001)}
}

func reap(t *testing.T, plan *policy.Plan) []policy.Step {
	t.Helper()
	steps, err := plan.Reap()
	if err != nil {
		t.Fatal(err)
	}
	return steps
}

// The two ends of a connection may be one step apart, and so may the lookups of one packet.
func TestEachChangeLeadsToTheNewVerdictsAndNoStepLeavesTheOldAndTheNew(t *testing.T) {
	allowed, denied := 0, 0
	for seed := range testenv.PropertyTestRounds(uint64(8)) {
		d, plan, kernel := newDraw(seed), policy.New(), sets{}
		now := world{map[model.ObjectName]*model.NetworkPolicy{}, map[netip.Addr]*policy.Member{}}
		for range 120 {
			before, change := world{maps.Clone(now.Policies), maps.Clone(now.Members)}, d.changes(t)
			maps.Copy(now.Policies, change.Policies)
			maps.Copy(now.Members, change.Members)
			steps, err := plan.Update(change)
			if err != nil {
				t.Fatal(err)
			}
			if d.IntN(3) == 0 {
				steps = append(steps, reap(t, plan)...)
			}
			states := []sets{kernel}
			for _, step := range steps {
				kernel = kernel.apply(t, step)
				states = append(states, kernel)
			}
			for range 60 {
				c := d.connection()
				if c.from == c.to {
					continue
				}
				for _, dir := range []netpol.Direction{netpol.Egress, netpol.Ingress} {
					pod, peer := c.ends(dir)
					want := now.allows(dir, c)
					if kernel.allows(kernel, dir, c) != want ||
						now.Members[pod] != nil && plan.Allows(dir, pod, peer, c.protocol, c.port) != want {
						t.Fatalf("seed %d: %s of %+v is not allowed=%t", seed, dir, c, want)
					}
				}
				want := now.passes(c)
				if want {
					allowed++
				} else {
					denied++
				}
				comesOrGoes := func(a netip.Addr) bool { return (before.Members[a] == nil) != (now.Members[a] == nil) }
				if before.passes(c) != want || comesOrGoes(c.from) || comesOrGoes(c.to) {
					continue
				}
				for i := range steps {
					views := [][2]sets{{states[i], states[i]}, {states[i], states[i+1]}, {states[i+1], states[i+1]}}
					for _, out := range views {
						for _, in := range views {
							if (out[0].allows(out[1], netpol.Egress, c) && in[0].allows(in[1], netpol.Ingress, c)) != want {
								t.Fatalf("seed %d: during step %d, %+v is not allowed=%t", seed, i, c, want)
							}
						}
					}
				}
			}
		}
		var whole policy.Step
		for e := range plan.Elements() {
			whole = append(whole, policy.Op{Element: e})
		}
		if !maps.Equal(kernel, sets{}.apply(t, whole)) {
			t.Errorf("seed %d: the steps have led to other elements than those of the plan", seed)
		}
		for a := range now.Members {
			now.Members[a] = nil
		}
		steps, _ := plan.Update(policy.Changes{Members: now.Members})
		for plan.HasUnused() {
			steps = append(steps, reap(t, plan)...)
		}
		if left := kernel.apply(t, slices.Concat(steps...)); len(left) > 0 {
			t.Errorf("seed %d: without pods, these elements are left: %v", seed, left)
		}
	}
	if least := testenv.PropertyTestRounds(5000); allowed < least || denied < least {
		t.Errorf("%d allowed and %d denied connections are too little variety", allowed, denied)
	}
}

func app(i int) model.Selector { return model.Selector{{Key: "app", Values: []string{fmt.Sprint(i)}}} }

func replica(i int) *policy.Member {
	return &policy.Member{Pod: netpol.NewPod("shop", nil, map[string]string{"app": fmt.Sprint(i)}, nil)}
}

func addr(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, byte(i >> 8), byte(i)}) }

// chain has n workloads, each with a policy that admits the next one.
func chain(n int) policy.Changes {
	c := policy.Changes{Policies: map[model.ObjectName]*model.NetworkPolicy{}, Members: map[netip.Addr]*policy.Member{}}
	for i := range n {
		c.Members[addr(i)] = replica(i)
		c.Policies[model.ObjectName{Namespace: "shop", Name: fmt.Sprint(i)}] = &model.NetworkPolicy{Namespace: "shop",
			Name: fmt.Sprint(i), Pods: app(i), Ingress: true,
			IngressRules: []model.PolicyRule{{Peers: []model.PolicyPeer{{Pods: app(i + 1)}}}}}
	}
	return c
}

func TestOneMoreReplicaCostsTheSameAmongFewAndManyPolicies(t *testing.T) {
	var allocations []float64
	for _, n := range []int{10, 2000} {
		plan := policy.New()
		if _, err := plan.Update(chain(n)); err != nil {
			t.Fatal(err)
		}
		allocations = append(allocations, testing.AllocsPerRun(20, func() {
			for _, m := range []*policy.Member{replica(5), nil} {
				steps, err := plan.Update(policy.Changes{Members: map[netip.Addr]*policy.Member{addr(60000): m}})
				if err != nil || len(steps) != 1 || len(steps[0]) != 2 {
					t.Fatalf("got %v and %v, want one step with two elements", steps, err)
				}
			}
		}))
	}
	if allocations[1] > 1.2*allocations[0] {
		t.Errorf("the allocations grow with the policies: %v", allocations)
	}
}

func TestThePolicyThatFillsThePlanIsNamed(t *testing.T) {
	c := chain(30)
	wide := model.PolicyRule{Peers: []model.PolicyPeer{{}}}
	for port := uint16(1); port < 30000; port += 2 {
		wide.Ports = append(wide.Ports, model.PolicyPort{Protocol: model.TCP, First: port, Last: port})
	}
	large := &model.NetworkPolicy{Namespace: "shop", Name: "large", Pods: app(0), Ingress: true,
		IngressRules: []model.PolicyRule{wide}}
	for i := range 30 { // each class gets a list of its own, which has the wide rule too
		large.IngressRules = append(large.IngressRules, model.PolicyRule{Peers: []model.PolicyPeer{{Pods: app(i)}},
			Ports: []model.PolicyPort{{Protocol: model.UDP, First: uint16(i + 1), Last: uint16(i + 1)}}})
	}
	if why := policy.TooLargeReason(large); why != "" {
		t.Error(why)
	}
	c.Policies[model.ObjectName{Namespace: "shop", Name: "large"}] = large
	plan := policy.New()
	_, err := plan.Update(c)
	if heaviest, _ := plan.LargestPolicies(5); !errors.Is(err, policy.ErrTooLarge) ||
		len(heaviest) != 1 || heaviest[0] != large {
		t.Errorf("got %v, and %d policies are the heaviest", err, len(heaviest))
	}
}

func TestOneRoundNamesAsManyPoliciesAsMustGo(t *testing.T) {
	c := chain(40)
	for i := range 40 {
		var rule model.PolicyRule
		for block := range 100 { // of 128 pieces each
			prefix := netip.MustParsePrefix(fmt.Sprintf("fd00:%d:%d::/49", i, block))
			rule.Peers = append(rule.Peers, model.PolicyPeer{CIDR: prefix})
		}
		c.Policies[model.ObjectName{Namespace: "shop", Name: fmt.Sprint("large", i)}] = &model.NetworkPolicy{
			Namespace: "shop", Pods: app(i), Ingress: true, IngressRules: []model.PolicyRule{rule}}
	}
	plan := policy.New()
	_, err := plan.Update(c)
	if heaviest, _ := plan.LargestPolicies(1); !errors.Is(err, policy.ErrTooLarge) || len(heaviest) != 40-250_000/12_800 {
		t.Errorf("got %v, and %d policies are the heaviest", err, len(heaviest))
	}
}

func TestAPolicyThatRepeatsItselfCannotTakeMinutes(t *testing.T) {
	rule := model.PolicyRule{Peers: make([]model.PolicyPeer, 19_000),
		Ports: slices.Repeat([]model.PolicyPort{{Protocol: model.TCP, First: 80, Last: 80}}, 50_000)}
	if policy.TooLargeReason(&model.NetworkPolicy{Ingress: true, IngressRules: []model.PolicyRule{rule}}) == "" {
		t.Error("it is accepted")
	}
}

func TestOnlyThePolicyThatSplitsTheAddressesIsBlamed(t *testing.T) {
	host := func(i int) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 9, byte(i >> 8), byte(i)}), 32)
	}
	all := netip.MustParsePrefix("0.0.0.0/0")
	for name, peer := range map[string]func(int) model.PolicyPeer{
		"many addresses": func(i int) model.PolicyPeer { return model.PolicyPeer{CIDR: host(i)} },
		"many exceptions": func(i int) model.PolicyPeer {
			return model.PolicyPeer{CIDR: all, Except: []netip.Prefix{host(i)}}
		},
	} {
		c := chain(30)
		add := func(name string, pods model.Selector, peers ...model.PolicyPeer) *model.NetworkPolicy {
			p := &model.NetworkPolicy{Namespace: "shop", Name: name, Pods: pods, Ingress: true,
				IngressRules: []model.PolicyRule{{Peers: peers}}}
			c.Policies[model.ObjectName{Namespace: "shop", Name: name}] = p
			return p
		}
		var peers []model.PolicyPeer
		for i := range 10_000 {
			peers = append(peers, peer(i))
		}
		add("anywhere", nil, model.PolicyPeer{CIDR: all})
		large, plan := add("large", app(0), peers...), policy.New()
		_, err := plan.Update(c)
		if heaviest, _ := plan.LargestPolicies(3); !errors.Is(err, policy.ErrTooLarge) ||
			len(heaviest) != 1 || heaviest[0] != large {
			t.Errorf("%s: got %v, and %d policies are the heaviest", name, err, len(heaviest))
		}
	}
}
