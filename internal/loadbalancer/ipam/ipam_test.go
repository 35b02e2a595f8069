package ipam_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func addrs(list ...string) (out []netip.Addr) {
	for _, s := range list {
		out = append(out, addr(s))
	}
	return out
}

// pool has the addresses from first to last.
func pool(name, first, last string) model.Pool {
	return model.Pool{Name: name, AutoAssign: true, Ranges: []model.AddrRange{{First: addr(first), Last: addr(last)}}}
}

// of limits a pool to some namespaces; nil stands for all.
func of(p model.Pool, namespaces []string, services ...model.Selector) model.Pool {
	p.Namespaces, p.Services = namespaces, services
	return p
}

func pools(all ...model.Pool) *model.LoadBalancing {
	return &model.LoadBalancing{Pools: all, ConfigLocation: "a test"}
}

// balancer is a Service of type LoadBalancer with one port.
func balancer(name string, edits ...func(*model.Service)) *model.Service {
	s := &model.Service{
		Name: model.ServiceName{Namespace: "default", Name: name}, Type: model.TypeLoadBalancer, Proxied: true,
		ClusterIPs: addrs("10.96.0.20"), Ports: []model.Port{{Port: 80, Protocol: model.TCP}}, Selector: "app=" + name,
	}
	for _, edit := range edits {
		edit(s)
	}
	return s
}

func has(list ...string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancerAddrs = addrs(list...) }
}

func asks(list ...string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancer.Addrs = addrs(list...) }
}

func asksPool(name string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancer.Pool = name }
}

func shares(key string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancer.SharingKey = key }
}

func port(n uint16) func(*model.Service) {
	return func(s *model.Service) { s.Ports = []model.Port{{Port: n, Protocol: model.TCP}} }
}

func labelled(key, value string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancer.Labels = map[string]string{key: value} }
}

func created(second int) func(*model.Service) {
	return func(s *model.Service) { s.Created = time.Unix(int64(second), 0) }
}

func prefersLast(s *model.Service) { s.LoadBalancer.PreferLastAddress = true }

func dualStack(s *model.Service) { s.ClusterIPs = addrs("10.96.0.20", "fd00:96::20") }

func local(s *model.Service) { s.ExternalTrafficPolicy = model.Local }

func class(name string) func(*model.Service) {
	return func(s *model.Service) { s.LoadBalancer.Class = name }
}

func snapshot(l *model.LoadBalancing, services ...*model.Service) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetLoadBalancing(l)
		e.SetNode(&model.Node{Name: "node1", Addrs: addrs("192.0.2.11"),
			PodCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.64/28")}})
		for _, s := range services {
			e.SetService(s)
		}
	})
}

// given lists who gets what, as "name address,address".
func given(p *ipam.Plan) (all []string) {
	for _, d := range p.Decisions {
		var list []string
		for _, a := range d.Addrs {
			list = append(list, a.String())
		}
		all = append(all, d.Service.Name+" "+strings.Join(list, ","))
	}
	return all
}

func TestTheAddressOfTheAPIIsGivenOnlyOnRequest(t *testing.T) {
	const api, next = "192.0.2.200", "192.0.2.201"
	wide, single := pool("one", api, next), pool("one", api, api)
	single.AutoAssign = false
	for name, c := range map[string]struct {
		pool     model.Pool
		services []*model.Service
		want     []string
	}{
		"unasked":   {wide, []*model.Service{balancer("a"), balancer("b")}, []string{"a " + next, "b "}},
		"asked for": {wide, []*model.Service{balancer("a", asks(api))}, []string{"a " + api}},
		"kept, but not shared": {wide, []*model.Service{balancer("a", has(api), shares("k")),
			balancer("b", shares("k"), port(81))}, []string{"a " + api, "b " + next}},
		"a named pool":      {wide, []*model.Service{balancer("a", asksPool("one"))}, []string{"a " + next}},
		"a pool of its own": {single, []*model.Service{balancer("a", asksPool("one"))}, []string{"a " + api}},
	} {
		l := pools(c.pool)
		l.APIAddrs = addrs(api)
		if got := given(ipam.Allocate(snapshot(l, c.services...), nil)); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestWhoGetsWhat(t *testing.T) {
	for _, tt := range []struct {
		name     string
		pools    *model.LoadBalancing
		services []*model.Service
		want     []string
	}{
		{
			"the first address of the first pool that is free",
			pools(pool("one", "192.0.2.200", "192.0.2.201"), pool("two", "192.0.2.220", "192.0.2.230")),
			[]*model.Service{balancer("a"), balancer("b"), balancer("c")},
			[]string{"a 192.0.2.200", "b 192.0.2.201", "c 192.0.2.220"},
		},
		{
			"the last address for who prefers it, in the order of the pools",
			pools(pool("one", "192.0.2.200", "192.0.2.201"), pool("two", "192.0.2.220", "192.0.2.230")),
			[]*model.Service{balancer("a", prefersLast), balancer("b"), balancer("c", prefersLast),
				balancer("d", prefersLast, dualStack)},
			[]string{"a 192.0.2.201", "b 192.0.2.200", "c 192.0.2.230", "d 192.0.2.229"},
		},
		{
			"what is in the status is kept", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a"), balancer("b", has("192.0.2.200"))},
			[]string{"a 192.0.2.201", "b 192.0.2.200"},
		},
		{
			"what is asked for", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a"), balancer("b", asks("192.0.2.200"))},
			[]string{"a 192.0.2.201", "b 192.0.2.200"},
		},
		{
			"what is asked for instead of what is in the status", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", has("192.0.2.200"), asks("192.0.2.205"))},
			[]string{"a 192.0.2.205"},
		},
		{
			"the older of two that ask for one address", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", asks("192.0.2.205"), created(20)), balancer("b", asks("192.0.2.205"), created(10))},
			[]string{"a ", "b 192.0.2.205"},
		},
		{
			"who has an address, before an older one that asks for it", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", asks("192.0.2.205"), created(10)), balancer("b", has("192.0.2.205"), created(20))},
			[]string{"a ", "b 192.0.2.205"},
		},
		{
			"of the pool that is asked for", pools(pool("one", "192.0.2.200", "192.0.2.210"),
				pool("two", "192.0.2.220", "192.0.2.230")),
			[]*model.Service{balancer("a", asksPool("two")), balancer("b", asksPool("two"), has("192.0.2.200"))},
			[]string{"a 192.0.2.220", "b 192.0.2.221"},
		},
		{
			"a pool without auto-assign only when it is asked for",
			pools(model.Pool{Name: "one", Ranges: pool("", "192.0.2.200", "192.0.2.210").Ranges}),
			[]*model.Service{balancer("a"), balancer("b", asksPool("one")), balancer("c", asks("192.0.2.205"))},
			[]string{"a ", "b 192.0.2.200", "c 192.0.2.205"},
		},
		{
			"only what is in the status, of a pool that another one replaces",
			pools(pool("new", "192.0.2.200", "192.0.2.201"),
				model.Pool{Name: "old", AutoAssign: true, Replaced: true, Ranges: pool("", "192.0.2.220", "192.0.2.230").Ranges}),
			[]*model.Service{balancer("a", has("192.0.2.220"), asksPool("old")), balancer("b", asksPool("old")),
				balancer("c", asks("192.0.2.221")), balancer("d"), balancer("e"), balancer("f"),
				balancer("g", has("192.0.2.222"), shares("key")), balancer("h", shares("key"), port(81))},
			[]string{"a 192.0.2.220", "b ", "c ", "d 192.0.2.200", "e 192.0.2.201", "f ", "g 192.0.2.222", "h "},
		},
		{
			"a pool that is announced by BGP",
			pools(model.Pool{Name: "one", BGPAdvertisements: []model.BGPAdvertisement{{}}, AutoAssign: true,
				Ranges: pool("", "192.0.2.200", "192.0.2.210").Ranges}),
			[]*model.Service{balancer("a"), balancer("b", has("192.0.2.200"))},
			[]string{"a 192.0.2.201", "b 192.0.2.200"},
		},
		{
			"an address of each family of the Service",
			pools(pool("four", "192.0.2.200", "192.0.2.210"), pool("six", "2001:db8::200", "2001:db8::210")),
			[]*model.Service{balancer("a", dualStack), balancer("b")},
			[]string{"a 192.0.2.200,2001:db8::200", "b 192.0.2.201"},
		},
		{
			"one family where no pool has the other", pools(pool("four", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", dualStack)},
			[]string{"a 192.0.2.200"},
		},
		{
			"neither nodes' nor pods' addresses",
			pools(pool("one", "192.0.2.10", "192.0.2.12"), pool("two", "192.0.2.63", "192.0.2.80")),
			[]*model.Service{balancer("a"), balancer("b"), balancer("c"), balancer("d")},
			[]string{"a 192.0.2.10", "b 192.0.2.12", "c 192.0.2.63", "d 192.0.2.80"},
		},
		{
			"nothing that the network itself uses", &model.LoadBalancing{
				Pools:      []model.Pool{pool("one", "192.0.2.0", "192.0.2.2"), pool("two", "192.0.2.254", "192.0.2.255")},
				TakenAddrs: map[netip.Addr]string{netip.MustParseAddr("192.0.2.1"): "the host"},
				Networks:   []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
			},
			[]*model.Service{balancer("a"), balancer("b"), balancer("c")},
			[]string{"a 192.0.2.2", "b 192.0.2.254", "c "},
		},
		{
			"no buggy addresses where they are to be avoided", pools(model.Pool{
				Name: "one", AutoAssign: true, AvoidBuggyIPs: true, Ranges: pool("", "192.0.1.254", "192.0.2.1").Ranges,
			}),
			[]*model.Service{balancer("a"), balancer("b")},
			[]string{"a 192.0.1.254", "b 192.0.2.1"},
		},
		{
			"nothing that is an externalIP", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a"), {
				Name:      model.ServiceName{Namespace: "default", Name: "x"},
				Frontends: []model.Frontend{{Addr: netip.MustParseAddrPort("192.0.2.200:80"), Kind: model.ExternalIP}},
			}},
			[]string{"a 192.0.2.201"},
		},
		{
			"nothing for another class, nor its address to others", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a"), balancer("b", class("example.com/theirs"), has("192.0.2.200")),
				balancer("c", class(model.LoadBalancerClass))},
			[]string{"a 192.0.2.201", "c 192.0.2.202"},
		},
		{
			"one address for those that share it", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", shares("key")), balancer("b", shares("key"), port(81)),
				balancer("c", shares("other"), port(82)), balancer("d", port(83))},
			[]string{"a 192.0.2.200", "b 192.0.2.200", "c 192.0.2.201", "d 192.0.2.202"},
		},
		{
			"no shared address for those that have a port in common", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", shares("key")), balancer("b", shares("key"))},
			[]string{"a 192.0.2.200", "b 192.0.2.201"},
		},
		{
			"no shared address where all traffic goes to one node, and it has to be another one",
			pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", shares("key"), local), balancer("b", shares("key"), port(81), local),
				balancer("c", shares("key"), port(82))},
			[]string{"a 192.0.2.200", "b 192.0.2.201", "c 192.0.2.202"},
		},
		{
			"what it has, for a Service whose request cannot be read", pools(pool("one", "192.0.2.200", "192.0.2.210")),
			[]*model.Service{balancer("a", func(s *model.Service) { s.LoadBalancer.Problem = "bad" }, has("192.0.2.200")),
				balancer("b")},
			[]string{"a 192.0.2.200", "b 192.0.2.201"},
		},
		{
			"what it has, while no configuration can be read",
			&model.LoadBalancing{Problem: "line 1: bad", ConfigLocation: "a test"},
			[]*model.Service{balancer("a", has("192.0.2.200")), balancer("b")},
			[]string{"a 192.0.2.200", "b "},
		},
		{
			"what it has outside the pools, while one of them cannot be read",
			&model.LoadBalancing{Pools: []model.Pool{pool("one", "192.0.2.200", "192.0.2.201")}, Problem: "pool two is bad"},
			[]*model.Service{balancer("a", has("192.0.2.220")), balancer("b", has("192.0.2.220"), asks("192.0.2.201"))},
			[]string{"a 192.0.2.220", "b 192.0.2.201"},
		},
		{
			"only of pools that serve the Service, in their order",
			pools(of(pool("shop", "192.0.2.200", "192.0.2.201"), []string{"shop"}),
				of(pool("web", "192.0.2.210", "192.0.2.210"), []string{"default"}, model.Selector{{Key: "app", Values: []string{"web"}}}),
				pool("rest", "192.0.2.220", "192.0.2.230")),
			[]*model.Service{balancer("a"), balancer("b", labelled("app", "web")), balancer("c", labelled("app", "web")),
				balancer("d", asksPool("shop")), balancer("e", has("192.0.2.200")), balancer("f", asks("192.0.2.201"))},
			[]string{"a 192.0.2.220", "b 192.0.2.210", "c 192.0.2.221", "d ", "e 192.0.2.222", "f "},
		},
		{
			"nothing any more, once there are no pools", pools(),
			[]*model.Service{balancer("a", has("192.0.2.200")), balancer("b")},
			[]string{"a "},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if d := cmp.Diff(tt.want, given(ipam.Allocate(snapshot(tt.pools, tt.services...), nil))); d != "" {
				t.Errorf("-want +got:\n%s", d)
			}
		})
	}
}

func TestWithoutAPoolServicesWaitForOneOrForSomebodyElse(t *testing.T) {
	for advice, want := range map[string][]string{"": nil, "give a range": {"default/a: give a range"}} {
		p := ipam.Allocate(snapshot(&model.LoadBalancing{NoPoolAdvice: advice}, balancer("a"),
			balancer("theirs", class("example.com/theirs"))), nil)
		var got []string
		for _, d := range p.Decisions {
			if d.Changed() {
				t.Errorf("%s: %v is given", d.Service, d.Addrs)
			}
			got = append(got, d.Service.String()+": "+d.Problem.Fix)
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("with advice %q (-want +got):\n%s", advice, d)
		}
	}
}

func TestWhyNot(t *testing.T) {
	one := pool("one", "192.0.2.200", "192.0.2.201")
	full := []*model.Service{balancer("x", has("192.0.2.200")), balancer("y", has("192.0.2.201"))}
	for _, tt := range []struct {
		name  string
		pools *model.LoadBalancing
		svc   *model.Service
		want  string
	}{
		{"all are taken", pools(one), balancer("a"),
			"no available IPs in 192.0.2.200-192.0.2.201; add a range to a pool, delete a Service that has an address, " +
				"or share one by the annotation metallb.universe.tf/allow-shared-ip"},
		{"all of its pool are taken", pools(one), balancer("a", asksPool("one")),
			`no available IPs in pool "one" (192.0.2.200-192.0.2.201); add a range to it, or delete a Service that has one of its addresses`},
		{"no such pool", pools(one), balancer("a", asksPool("two")), `unknown pool "two": the pools are "one"`},
		{"outside every pool", pools(one), balancer("a", asks("192.0.2.9")),
			`"192.0.2.9" is not allowed in config; ask for an address in 192.0.2.200-192.0.2.201, or add it to a pool`},
		{"outside every pool, and none is for it", pools(of(one, []string{"other"})), balancer("a", asks("192.0.2.9")),
			`"192.0.2.9" is not allowed in config; add it to a pool that this Service may use`},
		{
			"somebody else's", pools(one), balancer("a", asks("192.0.2.200")),
			`can't change sharing key for "192.0.2.200", address also in use by default/x; ` +
				"choose another address, or give both Services the same annotation metallb.universe.tf/allow-shared-ip",
		},
		{"a node's", pools(pool("all", "192.0.2.0", "192.0.2.255")), balancer("a", asks("192.0.2.11")),
			`"192.0.2.11" is used by node node1; choose another address`},
		{
			"another machine's", &model.LoadBalancing{Pools: []model.Pool{one},
				TakenAddrs: map[netip.Addr]string{addr("192.0.2.201"): "another machine on the LAN, 02:00:00:00:00:09"}},
			balancer("a", asks("192.0.2.201")),
			`"192.0.2.201" is used by another machine on the LAN, 02:00:00:00:00:09; choose another address`,
		},
		{
			"a pod's", pools(pool("all", "192.0.2.0", "192.0.2.255")), balancer("a", asks("192.0.2.70")),
			`"192.0.2.70" is in the pod range of node node1; remove that range from pool "all"`,
		},
		{"of another pool than asked for", pools(one, pool("far", "198.51.100.1", "198.51.100.9")),
			balancer("a", asks("192.0.2.200"), asksPool("far")),
			`"192.0.2.200" is in pool "one", and the Service asks for pool "far"`},
		{"of a family that the Service does not have", pools(one), balancer("x", has("192.0.2.200"), asks("2001:db8::1")),
			`"2001:db8::1" is of an IP family that the Service does not have`},
		{"a configuration that cannot be read", &model.LoadBalancing{ConfigLocation: "ConfigMap a/b", Problem: "line 3: bad"},
			balancer("a"), "there are no pools, because of an error in ConfigMap a/b: line 3: bad"},
		{"a pool for another namespace", pools(of(one, []string{"shop"})), balancer("a"),
			`no available IPs: pool "one" does not serve namespace default`},
		{"a pool for other labels", pools(of(one, nil, model.Selector{{Key: "app"}})), balancer("a", asksPool("one")),
			`pool "one" serves only Services with the labels app; ask for another pool`},
		{"an address of a pool for another namespace", pools(of(one, []string{"shop"})), balancer("a", asks("192.0.2.200")),
			`"192.0.2.200" is not for this Service: pool "one" does not serve namespace default`},
		{"a request that cannot be read", pools(one),
			balancer("a", func(s *model.Service) { s.LoadBalancer.Problem = "bad" }), "bad"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			services := append(slices.Clone(full), tt.svc)
			p := ipam.Allocate(snapshot(tt.pools, services...), nil)
			i := slices.IndexFunc(p.Decisions, func(d ipam.Decision) bool { return d.Service == tt.svc.Name })
			if got := p.Decisions[i].Problem.String(); got != tt.want {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
		})
	}
}

func TestNothingIsDecidedBeforePoolsAreKnownOrWhileAnotherServes(t *testing.T) {
	for name, l := range map[string]*model.LoadBalancing{
		"unknown": nil, "another": {Pools: []model.Pool{pool("one", "192.0.2.200", "192.0.2.201")},
			OtherLoadBalancer: "MetalLB"},
	} {
		if p := ipam.Allocate(snapshot(l, balancer("a")), nil); p != nil {
			t.Errorf("%s: decided %v", name, p.Decisions)
		}
	}
}

func TestWhatWasWrittenCountsBeforeTheSnapshotShowsIt(t *testing.T) {
	s := snapshot(pools(pool("one", "192.0.2.200", "192.0.2.210")), balancer("a"), balancer("b"))
	p := ipam.Allocate(s, ipam.RecentAssignments{{Namespace: "default", Name: "b"}: addrs("192.0.2.200")})
	if d := cmp.Diff([]string{"a 192.0.2.201", "b 192.0.2.200"}, given(p)); d != "" {
		t.Errorf("-want +got:\n%s", d)
	}
	if p.Decisions[1].Changed() {
		t.Error("what was written would be written again")
	}
}

func TestARangeOutsideTheNetworkIsWarnedOf(t *testing.T) {
	l := pools(pool("in", "192.0.2.200", "192.0.2.201"), pool("out", "198.51.100.1", "198.51.100.2"),
		pool("half", "192.0.2.250", "192.0.3.2"),
		model.Pool{Name: "far", BGPAdvertisements: []model.BGPAdvertisement{{}},
			Ranges: pool("", "203.0.113.1", "203.0.113.2").Ranges},
		pool("six", "2001:db8::1", "2001:db8::2"))
	l.Networks = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	var warned []string
	for _, w := range ipam.Allocate(snapshot(l), nil).Warnings {
		var name string
		fmt.Sscanf(w.Text, "pool %q", &name)
		warned = append(warned, name)
	}
	if d := cmp.Diff([]string{"out", "half"}, warned); d != "" {
		t.Errorf("warnings are about (-want +got):\n%s", d)
	}
}

func TestOnlyChangesThatMatterMakeADifference(t *testing.T) {
	base := balancer("a")
	for name, tt := range map[string]struct {
		other *model.Service
		same  bool
	}{
		"other endpoints":    {balancer("a", func(s *model.Service) { s.Slices = []*model.BackendSlice{{Name: "s"}} }), true},
		"an address":         {balancer("a", has("192.0.2.200")), false},
		"a request":          {balancer("a", asks("192.0.2.200")), false},
		"a pool":             {balancer("a", asksPool("one")), false},
		"a sharing key":      {balancer("a", shares("key")), false},
		"a port":             {balancer("a", port(81)), false},
		"a policy":           {balancer("a", local), false},
		"another class":      {balancer("a", class("example.com/theirs")), false},
		"another type":       {balancer("a", func(s *model.Service) { s.Type = model.TypeNodePort }), false},
		"deletion":           {nil, false},
		"an IP family":       {balancer("a", dualStack), false},
		"unreadable request": {balancer("a", func(s *model.Service) { s.LoadBalancer.Problem = "bad" }), false},
	} {
		if got := ipam.SameAllocationInputs(base, tt.other); got != tt.same {
			t.Errorf("%s: same is %t", name, got)
		}
	}
	if clusterIP := (&model.Service{}); !ipam.SameAllocationInputs(nil, clusterIP) ||
		!ipam.SameAllocationInputs(clusterIP, nil) {
		t.Error("a ClusterIP Service matters")
	}
}
