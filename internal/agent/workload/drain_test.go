package workload

import (
	"cmp"
	"net/netip"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
)

func TestHowLongAPodDrains(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		readyFor, busyFor, lameduck time.Duration
		local                       bool
		want                        time.Duration
	}{
		"all proxies follow at once":     {want: proxyUpdateDelay},
		"the EndpointSlice follows late": {readyFor: 4 * s, want: 4*s + proxyUpdateDelay},
		"a proxy follows late":           {busyFor: 12 * s, want: 12*s + quietPeriod},
		"a lameduck":                     {lameduck: 9 * s, want: 9 * s},
		"a load balancer checks health":  {local: true, want: loadBalancerDelay},
		"it needs longer":                {local: true, busyFor: 26 * s, want: 26*s + quietPeriod},
		"clients never stop":             {busyFor: time.Hour, want: maxDrainTime},
		"the API cannot be reached":      {readyFor: time.Hour, want: maxDrainTime},
	} {
		began, took := time.Now(), time.Duration(0)
		d := drainer{startedAt: began, lastListedAt: began, lastNewClientAt: began, minDuration: c.lameduck}
		for !d.update(began.Add(took), endpointState{ready: took <= c.readyFor, isLastOnNode: c.local},
			uint64(min(took, c.busyFor))) {
			took += s
		}
		if took != c.want {
			t.Errorf("%s: the pod drains for %s, want %s", name, took, c.want)
		}
	}
}

func TestHowLongAPodDrainsThatIsTheLastForAWhile(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		before, after endpointState // the change comes after 4 s
		want          time.Duration
	}{
		"a replacement on its node": {before: endpointState{isLastOnNode: true}, want: 4*s + proxyUpdateDelay},
		"a replacement in its Service": {before: endpointState{isLastInService: true},
			want: 4*s + proxyUpdateDelay},
		"it becomes its Service's last": {after: endpointState{isLastInService: true},
			want: 4*s + proxyUpdateDelay},
		"it has withdrawn, and becomes its node's last": {after: endpointState{withdrawn: true, isLastOnNode: true},
			want: loadBalancerDelay},
		"it is unready at first": {before: endpointState{withdrawn: true, isLastOnNode: true},
			after: endpointState{isLastOnNode: true}, want: loadBalancerDelay},
		"it is unready all along": {before: endpointState{withdrawn: true, isLastOnNode: true},
			after: endpointState{withdrawn: true, isLastOnNode: true}, want: proxyUpdateDelay},
	} {
		began := time.Now()
		d := drainer{startedAt: began, lastListedAt: began, lastNewClientAt: began}

		var took time.Duration
		for state := c.before; !d.update(began.Add(took), state, 0); {
			took += s
			if took == 4*s {
				state = c.after
			}
		}
		if took != c.want {
			t.Errorf("%s: the pod drains for %s, want %s", name, took, c.want)
		}
	}
}

func TestWhenADrainingPodTurnsUnready(t *testing.T) {
	const ready, terminating = true, false
	self := netip.MustParseAddr("fd00::2")
	for name, c := range map[string]struct {
		protocol       model.Protocol
		state          bool
		withdrawn      bool
		other          string // the node of another ready pod
		balanced       bool   // by a load balancer with policy Local
		port           uint16 // default: 53
		unready, local bool
	}{
		"UDP flows must move":                 {protocol: model.UDP, state: terminating, other: "b", unready: true},
		"UDP flows have nowhere to go":        {protocol: model.UDP, state: terminating},
		"those of HTTP/3 end by themselves":   {protocol: model.UDP, state: terminating, other: "b", port: 28000},
		"udp-services among its ports":        {protocol: model.UDP, other: "b", port: 28015, unready: true},
		"TCP needs no help":                   {protocol: model.TCP, state: terminating, other: "b"},
		"it ends without being deleted":       {protocol: model.TCP, state: ready, other: "b", unready: true},
		"the last one of a node":              {protocol: model.TCP, state: ready, other: "b", balanced: true, local: true},
		"the node has another one":            {protocol: model.TCP, state: terminating, other: "a", balanced: true},
		"the last one of a node, deleted too": {protocol: model.UDP, other: "b", balanced: true, local: true},
		"withdrawn":                           {protocol: model.UDP, withdrawn: true, other: "b", unready: true},
		"withdrawn, and now its node's last": {protocol: model.UDP, withdrawn: true, other: "b", balanced: true,
			local: true},
	} {
		backends := []model.Backend{{Addr: netip.AddrPortFrom(self, cmp.Or(c.port, 53)), Protocol: c.protocol,
			NodeName: "a", Ready: c.state, Serving: !c.withdrawn, Terminating: !c.state}}
		if c.other != "" {
			backends = append(backends, model.Backend{Addr: netip.MustParseAddrPort("[fd00::3]:53"), Protocol: c.protocol,
				NodeName: c.other, Ready: true, Serving: true})
		}
		svc := &model.Service{Proxied: true, Slices: []*model.BackendSlice{{Backends: backends}}}
		if c.balanced {
			svc.Type, svc.ExternalTrafficPolicy = model.TypeLoadBalancer, model.Local
		}
		e := findEndpointState(model.EmptySnapshot().Edit(func(e *model.Editor) {
			e.SetService(svc)
			e.SetTakenOverConfigs([]*model.ProxyConfig{{Streams: []model.Stream{{Port: 28015, Protocol: model.UDP}}}})
		}), []netip.Addr{self})
		if !e.isEndpoint || e.shouldFailReadiness() != c.unready || e.isLastOnNode != c.local {
			t.Errorf("%s: %+v, unready: %t", name, e, e.shouldFailReadiness())
		}
	}
}

// The kubelet probes every 2 s. Two failures withdraw the pod, and one success brings it back.
func TestADrainingPodLeavesItsServiceOnceAndThenWaitsForTheProxies(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		protocol                 model.Protocol
		deleted, publishNotReady bool
		otherReadyFor            time.Duration
		wantChanges              []time.Duration // of the condition "serving"
		wantDuration             time.Duration
	}{
		"UDP": {protocol: model.UDP, deleted: true, otherReadyFor: time.Hour,
			wantChanges: []time.Duration{4 * s}, wantDuration: 4*s + proxyUpdateDelay},
		"UDP with publishNotReadyAddresses": {protocol: model.UDP, deleted: true, publishNotReady: true,
			otherReadyFor: time.Hour, wantChanges: []time.Duration{4 * s}, wantDuration: 4*s + proxyUpdateDelay},
		"TCP": {protocol: model.TCP, deleted: true, otherReadyFor: time.Hour, wantDuration: proxyUpdateDelay},
		"stopped without being deleted": {protocol: model.TCP, otherReadyFor: time.Hour,
			wantChanges: []time.Duration{4 * s}, wantDuration: 4*s + proxyUpdateDelay},
		"the only pod": {protocol: model.UDP, deleted: true, wantDuration: proxyUpdateDelay},
		"the other pod fails meanwhile": {protocol: model.UDP, deleted: true, otherReadyFor: 5 * s,
			wantChanges: []time.Duration{4 * s, 6 * s}, wantDuration: 5*s + proxyUpdateDelay},
	} {
		self := model.Backend{Addr: netip.MustParseAddrPort("[fd00::2]:53"), Protocol: c.protocol, Serving: true,
			Terminating: c.deleted}
		other := model.Backend{Addr: netip.MustParseAddrPort("[fd00::3]:53"), Protocol: c.protocol}
		began := time.Now()
		d := drainer{startedAt: began, lastListedAt: began, lastNewClientAt: began}

		var changes []time.Duration
		var took time.Duration
		for failures := 0; ; took += s {
			self.Ready = c.publishNotReady || (self.Serving && !c.deleted)
			other.Ready, other.Serving = took < c.otherReadyFor, took < c.otherReadyFor
			state := findEndpointState(model.EmptySnapshot().Edit(func(e *model.Editor) {
				e.SetService(&model.Service{Proxied: true, PublishNotReady: c.publishNotReady,
					Slices: []*model.BackendSlice{{Backends: []model.Backend{self, other}}}})
			}), []netip.Addr{self.Addr.Addr()})
			if d.update(began.Add(took), state, 0) {
				break
			}
			if took == 0 || took%(2*s) != 0 {
				continue
			}

			failures++
			if !state.shouldFailReadiness() {
				failures = 0
			}
			if serving := failures < 2; serving != self.Serving {
				self.Serving = serving
				changes = append(changes, took)
			}
		}

		if !slices.Equal(changes, c.wantChanges) || took != c.wantDuration {
			t.Errorf("%s: serving changes after %v, and the pod drains for %s; want %v and %s",
				name, changes, took, c.wantChanges, c.wantDuration)
		}
	}
}
