package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter"
)

func TestAConditionKeepsItsTimeAndIsNotWrittenOverALaterOne(t *testing.T) {
	old := metav1.NewTime(time.Unix(1, 0))
	have := []metav1.Condition{
		{Type: model.Accepted, Status: "True", Reason: "Old", ObservedGeneration: 1, LastTransitionTime: old},
		{Type: model.Programmed, Status: "False", Reason: "Later", ObservedGeneration: 3, LastTransitionTime: old},
		{Type: model.ResolvedRefs, Status: "False", Reason: "Old", ObservedGeneration: 1, LastTransitionTime: old}}
	var want model.Conditions
	for _, c := range have {
		want = append(want, model.Condition{Type: c.Type, True: true, Reason: "New"})
	}
	var got []string
	for _, c := range mergeConditions(have, want, 2) {
		got = append(got, fmt.Sprint(c.Reason, c.ObservedGeneration, c.LastTransitionTime.Equal(&old)))
	}
	if got, want := strings.Join(got, ", "), "New2 true, Later3 true, New2 false"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAFullStatusGetsNoMoreEntries(t *testing.T) {
	e := parentStatuses{ObjectMeta: model.ObjectMeta{Ref: model.ObjectRef{Kind: model.KindBackendTLSPolicy}},
		isDelegated: func(model.ParentRef) bool { return false }}
	for i := range maxAncestors + 1 {
		e.want = append(e.want, model.ReportedParent{Controller: model.GatewayController,
			Ref: model.ParentRef{ObjectRef: gatewayRef(name(fmt.Sprint("g", i)))}})
	}
	if all, err := e.merge(nil); len(all) != maxAncestors || err != nil {
		t.Errorf("got %d entries and the error %v", len(all), err)
	}
	if !e.isUpToDate(e.want[:maxAncestors]) || e.isUpToDate(e.want[:maxAncestors-1]) {
		t.Error("a full status must count as current, and no other")
	}
}

func TestAGatewayWithoutAFreeTargetSaysSo(t *testing.T) {
	w := newServiceReconciler(Config{ListensOnTargetPort: func(string, uint16) (bool, bool) { return false, true }}, nil)
	greedy, late := &serviceState{targetsByPortName: map[string]uint16{}}, &serviceState{}
	for port := uint16(model.FirstGatewayTargetPort); port <= model.LastGatewayTargetPort; port++ {
		greedy.targetsByPortName[fmt.Sprint(port)] = port
	}
	w.states[name("greedy")] = greedy
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.GatewayAPI().Gateways = e.GatewayAPI().Gateways.Set(name("greedy"), &model.Gateway{})
	})
	g := &model.Gateway{ObjectMeta: model.ObjectMeta{Ref: gatewayRef(name("late"))}}
	late.ports = []model.GatewayPort{{Number: 80, Protocol: model.TCP, Proxied: true}}
	w.assignTargetPorts(s, g, late, nil)
	if c := w.evaluateReadiness(s, g, late).gatewayCondition; c.True || c.Reason != "NoResources" {
		t.Errorf("got %s", c)
	}
	for _, port := range []uint16{28500, 28100} {
		delete(greedy.targetsByPortName, fmt.Sprint(port))
		w.targetPorts.free(port)
	}
	if w.assignTargetPorts(s, g, late, nil); late.ports[0].TargetPort != 28500 || late.targetPortsExhausted {
		t.Errorf("it gets %d, want the port that was freed first", late.ports[0].TargetPort)
	}
}

func TestAContestedTargetStaysWithTheGatewayThatHadItFirst(t *testing.T) {
	w, live := newServiceReconciler(Config{}, nil), map[string]uint16{"tcp-80": 28000}
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		for _, n := range []string{"first", "second"} {
			g := &model.Gateway{ObjectMeta: model.ObjectMeta{Ref: gatewayRef(name(n)), UID: n}}
			e.GatewayAPI().Gateways = e.GatewayAPI().Gateways.Set(name(n), g)
			e.SetService(&model.Service{Name: model.GatewayService(name(n)), GatewayUID: n,
				Ports: []model.Port{{Name: "tcp-80", Protocol: model.TCP, TargetPort: "28000"}}})
			w.states[name(n)] = &serviceState{ports: []model.GatewayPort{{Number: 80, Protocol: model.TCP, Proxied: true}}}
		}
	})
	w.states[name("first")].targetsByPortName = live
	for n, want := range map[string]uint16{"first": 28000, "second": 28001} {
		f := w.states[name(n)]
		if w.assignTargetPorts(s, s.GatewayAPI.Gateway(name(n)), f, live); f.ports[0].TargetPort != want {
			t.Errorf("%s gets %d, want %d", n, f.ports[0].TargetPort, want)
		}
	}
}

func TestManyProxiesAreSpreadOverSlices(t *testing.T) {
	proxies := &model.BackendSlice{Backends: []model.Backend{{Addr: netip.MustParseAddrPort("[fd00::1]:1")}}}
	for a := netip.MustParseAddr("10.0.0.1"); len(proxies.Backends) < 1002; a = a.Next() {
		proxies.Backends = append(proxies.Backends, model.Backend{Addr: netip.AddrPortFrom(a, 1)})
	}
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: name("proxies"), Slices: []*model.BackendSlice{proxies}})
	})
	f := &serviceState{ports: []model.GatewayPort{{Number: 80, Protocol: model.TCP, Proxied: true, TargetPort: 28000}}}
	got := ""
	for _, slice := range newServiceReconciler(Config{ProxyService: name("proxies")}, nil).desiredSlices(s,
		&model.Gateway{}, f,
		&model.Service{Name: name("g")}) {
		got += fmt.Sprintln(slice.Name, slice.AddressType, len(slice.Endpoints))
	}
	if want := "g-tcp-80-ipv4-0 IPv4 1000\ng-tcp-80-ipv4-1 IPv4 1\ng-tcp-80-ipv6-0 IPv6 1\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestAFailingObjectIsReportedAndRetriedAndStopsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		board := new(status.Board)
		q := newQueue("routes", statuswriter.API{Board: board, Log: slog.New(slog.DiscardHandler)})
		var repaired atomic.Bool
		var done atomic.Int32
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() {
			q.run(t.Context(), 1, func(ctx context.Context, ref model.ObjectRef) error {
				switch {
				case ref.Name == "0" && !repaired.Load():
					return errors.New("refused")
				case ref.Name == "1" && !repaired.Load():
					panic("a bug")
				}
				defer done.Add(1)
				return q.limiter.Wait(ctx)
			})
		})
		for i := range 1002 {
			q.Add(gatewayRef(name(fmt.Sprint(i))))
		}
		if synctest.Sleep(time.Second); done.Load() < objectsBurst || done.Load() > objectsBurst+objectsPerSecond {
			t.Errorf("%d objects were written in the first second", done.Load())
		}
		synctest.Sleep(time.Minute)
		if found := fmt.Sprint(board.Findings()); done.Load() != 1000 || !strings.Contains(found, "and 1 more") {
			t.Errorf("%d objects were written, and the board has %s", done.Load(), found)
		}
		repaired.Store(true)
		if synctest.Sleep(2 * time.Minute); done.Load() != 1002 || len(board.Findings()) > 0 {
			t.Errorf("%d objects were written, and the board has %v", done.Load(), board.Findings())
		}
	})
}

func TestTheServiceFollowsTheSourceRangesOfItsGateway(t *testing.T) {
	g := &model.Gateway{ObjectMeta: model.ObjectMeta{Ref: gatewayRef(name("g")), UID: "g"}}
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{OwnerReferences: ownerReferences(g)}, Spec: corev1.ServiceSpec{
		ClusterIPs: []string{"10.96.0.9", "fd00::9"}, LoadBalancerSourceRanges: []string{"192.0.2.0/24"}}}
	for _, step := range []struct{ ranges, want string }{
		{"", "[192.0.2.0/24]"}, {"10.0.0.0/8", "[10.0.0.0/8 ::/128]"}, {"::/0", "[::/0 0.0.0.0/32]"}, {"", "[]"},
	} {
		if g.SourceRanges = nil; step.ranges != "" {
			g.SourceRanges = []netip.Prefix{netip.MustParsePrefix(step.ranges)}
		}
		before := isServiceUpToDate(&source.ConvertService(svc).Service, g)
		applyGatewayToService(svc, g, nil)
		after := isServiceUpToDate(&source.ConvertService(svc).Service, g)
		if got := fmt.Sprint(svc.Spec.LoadBalancerSourceRanges); got != step.want || before || !after {
			t.Errorf("for %q it has %s; current before: %t, after: %t", step.ranges, got, before, after)
		}
	}
}
