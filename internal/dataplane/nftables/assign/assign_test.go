//go:build linux

package assign

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// kernelInWords is a State to which changes are applied as if the kernel had accepted them.
type kernelInWords struct{ state *State }

func newKernelInWords() *kernelInWords { return &kernelInWords{NewState(rules.IPv4, nil)} }

// assign gives a Service the endpoints 10.0.0.N and returns the operations, one line for each step.
func (k *kernelInWords) assign(t *testing.T, reap bool, endpoints ...int) string {
	t.Helper()
	c, err := Assign(k.state, Plan{Name: model.ServiceName{Namespace: "default", Name: "web"},
		ServicePlan: planOf(endpoints), DeleteRemovedFrontends: reap})
	if err != nil {
		t.Fatal(err)
	}
	b := k.state.NewBatch()
	b.Add(c)
	var lines []string
	for step := range NumSteps {
		all := b.Operations(step)
		var ops []string
		for e := range all.Del {
			ops = append(ops, "-"+inShort(*e))
		}
		for e := range all.Add {
			if e.Set != rules.ClassChainMap { // depends on what other Services need
				ops = append(ops, "+"+inShort(*e))
			}
		}
		b.MarkCommitted(step, all)
		if len(ops) > 0 {
			lines = append(lines, fmt.Sprintf("%d: %s", step+1, strings.Join(ops, " ")))
		}
	}
	return strings.Join(lines, "\n")
}

func inShort(e rules.Element) string {
	switch e.Set {
	case rules.PoolSlotMap:
		if e.EndpointID == 0 {
			return fmt.Sprintf("slot(%d)", e.Slot)
		}
		return fmt.Sprintf("slot(%d->%d)", e.Slot, e.EndpointID)
	case rules.EndpointAddrMap:
		if !e.EndpointAddr.IsValid() {
			return fmt.Sprintf("ep(%d)", e.EndpointID)
		}
		return fmt.Sprintf("ep(%d->%s)", e.EndpointID, e.EndpointAddr.Addr())
	case rules.FrontendMap:
		if e.PoolID == 0 {
			return "svc"
		}
		return fmt.Sprintf("svc(%s)", e.Class)
	case rules.PoolCounterSet:
		return fmt.Sprintf("count(%d, %s)", e.PoolID, e.Verdict)
	}
	return string(e.Set)
}

// planOf returns a plan with one frontend, or nil if there are to be no endpoints.
func planOf(endpoints []int) *nftables.ServicePlan {
	if endpoints == nil {
		return nil
	}
	p := &nftables.ServicePlan{Pools: []nftables.Pool{{Class: nftables.Class{Verdict: model.Reject}}},
		Frontends: []nftables.Frontend{{Key: nftables.Key{Addr: netip.MustParseAddr("10.96.0.1"), Port: 80}}}}
	for _, n := range endpoints {
		p.Pools[0].Endpoints = append(p.Pools[0].Endpoints,
			netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}), 80))
		p.Pools[0].Class = nftables.Class{SlotCount: len(endpoints)}
	}
	return p
}

func TestAssignDoesOnlyWhatChanges(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after []int
		want          string
	}{
		{"nothing", []int{1, 2}, []int{1, 2}, ``},
		{"new Service", nil, []int{1, 2}, `
1: +ep(1->10.0.0.1) +slot(0->1) +ep(2->10.0.0.2) +slot(1->2) +count(1, forward)
2: +svc(random over 2)`},
		{"an endpoint gets another address: its element only", []int{1, 2, 3}, []int{1, 3, 9}, `
1: -ep(2) +ep(2->10.0.0.9)`},
		{"one more: its slot, then the class", []int{1, 2}, []int{1, 2, 3}, `
1: +ep(3->10.0.0.3) +slot(2->3)
2: -svc +svc(random over 3)`},
		{"one less: the last slot moves into the hole, then the class, then what is over", []int{1, 2, 3}, []int{2, 3}, `
1: -slot(0) +slot(0->3)
2: -svc +svc(random over 2)
3: -ep(1) -slot(2)`},
		{"the last one less", []int{1, 2, 3}, []int{1, 2}, `
2: -svc +svc(random over 2)
3: -slot(2) -ep(3)`},
		{"none left: the figure of what was forwarded stays", []int{1}, []int{}, `
1: +count(1, reject)
2: -svc +svc(reject)
3: -slot(0) -ep(1)`},
		{"the first one", []int{}, []int{1}, `
1: +ep(1->10.0.0.1) +slot(0->1) +count(1, forward)
2: -svc +svc(random over 1)`},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := newKernelInWords()
			if c.before != nil {
				k.assign(t, false, c.before...)
			}
			if diff := cmp.Diff(strings.TrimPrefix(c.want, "\n"), k.assign(t, false, c.after...)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestAssignChangesNothingButWhatItReturns(t *testing.T) {
	for _, reap := range []bool{false, true} {
		k, untouched := newKernelInWords(), newKernelInWords()
		for _, w := range []*kernelInWords{k, untouched} {
			w.assign(t, false, 1, 2, 3)
		}
		for _, endpoints := range [][]int{{1, 4}, {}, nil, {1, 2, 3, 4, 5}} {
			if _, err := Assign(k.state, Plan{Name: model.ServiceName{Namespace: "default", Name: "web"},
				ServicePlan: planOf(endpoints), DeleteRemovedFrontends: reap}); err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(k.state, untouched.state) {
				t.Fatalf("the State differs after a plan of endpoints %v, reap=%t", endpoints, reap)
			}
		}
	}
}

func TestServiceThatIsGoneIsDeletedByReapOnly(t *testing.T) {
	k := newKernelInWords()
	k.assign(t, false, 1, 2)
	if got := k.assign(t, false, []int(nil)...); got != "" {
		t.Errorf("without reap: %s", got)
	}
	want := "2: -svc\n3: -slot(0) -ep(1) -slot(1) -ep(2) -count(1, forward)"
	if diff := cmp.Diff(want, k.assign(t, true, []int(nil)...)); diff != "" {
		t.Error(diff)
	}
	if len(k.state.services)+len(k.state.frontends)+len(k.state.pools)+len(k.state.endpoints) > 0 {
		t.Errorf("left behind: %+v", k.state)
	}
}

func TestIdsAreNeverGivenTwice(t *testing.T) {
	k := newKernelInWords()
	seen := map[uint32]bool{}
	for range 3 {
		k.assign(t, false, 1, 2)
		for id := range k.state.endpoints {
			if seen[id] {
				t.Errorf("endpoint id %d was given before", id)
			}
			seen[id] = true
		}
		k.assign(t, true, []int(nil)...)
	}
}

func TestIdsBeginAnewWithOneThatIsFree(t *testing.T) {
	k := newKernelInWords()
	k.assign(t, false, 1) // endpoint 1 of pool 1
	k.state.lastAllocatedIDs = lastAllocatedIDs{endpoint: math.MaxUint32 - 1, pool: math.MaxUint32}
	want := `
1: +ep(4294967295->10.0.0.2) +slot(1->4294967295) +ep(2->10.0.0.3) +slot(2->2)
2: -svc +svc(random over 3)`
	if diff := cmp.Diff(strings.TrimPrefix(want, "\n"), k.assign(t, false, 1, 2, 3)); diff != "" {
		t.Error(diff)
	}
	other := planOf([]int{7})
	other.Frontends[0].Addr = netip.MustParseAddr("10.96.0.2")
	c, err := Assign(k.state, Plan{Name: model.ServiceName{Namespace: "default", Name: "other"}, ServicePlan: other})
	if err != nil {
		t.Fatal(err)
	}
	if want := (map[nftables.PoolKey]uint32{{}: 2}); !maps.Equal(c.service.pools, want) {
		t.Errorf("pools are %v, want %v", c.service.pools, want)
	}
}

func TestAServiceOfMoreEndpointsThanAPoolCanHaveFails(t *testing.T) {
	k := newKernelInWords()
	p := planOf([]int{1})
	p.Pools[0].Endpoints = make([]netip.AddrPort, rules.MaxSlots+1)
	c, err := Assign(k.state, Plan{Name: model.ServiceName{Namespace: "default", Name: "web"}, ServicePlan: p})
	var large *TooLargeError
	if !errors.As(err, &large) || !reflect.DeepEqual(c, Change{}) {
		t.Errorf("err %v, change %+v", err, c)
	}
}

func TestPoolIsRepairedFromAnyState(t *testing.T) {
	for name, spoil := range map[string]func(s *State, pool uint32){
		"slot missing": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.PoolSlotMap, PoolID: p, Slot: 1}, true)
		},
		"endpoint missing": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.EndpointAddrMap, EndpointID: 2}, true)
		},
		"slot twice to one endpoint": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.PoolSlotMap, PoolID: p, Slot: 1, EndpointID: 1}, false)
		},
		"slot to nowhere": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.PoolSlotMap, PoolID: p, Slot: 0, EndpointID: 77}, false)
		},
		"slot too many": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.PoolSlotMap, PoolID: p, Slot: 3, EndpointID: 3}, false)
		},
		"two endpoints of one address": func(s *State, p uint32) {
			s.Apply(rules.Element{Set: rules.EndpointAddrMap, EndpointID: 2,
				EndpointAddr: netip.MustParseAddrPort("10.0.0.1:80")}, false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKernelInWords()
			k.assign(t, false, 1, 2, 3)
			spoil(k.state, 1)
			k.assign(t, false, 1, 2, 3)
			var got []string
			for _, ep := range k.state.poolByID(1).slots {
				got = append(got, k.state.unpackAddr(k.state.endpoints[ep]).Addr().String())
			}
			slices.Sort(got)
			if diff := cmp.Diff([]string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestAStateThatHasShrunkKnowsTheSame(t *testing.T) {
	shrunk, plain := newKernelInWords(), newKernelInWords()
	for _, endpoints := range [][]int{{1, 2, 3}, {2, 3}, {4}, nil} {
		shrunk.state.peakServiceCount = 1000
		if diff := cmp.Diff(plain.assign(t, true, endpoints...), shrunk.assign(t, true, endpoints...)); diff != "" {
			t.Error(diff)
		}
		if shrunk.state.peakServiceCount > 1 {
			t.Error("it has not shrunk")
		}
	}
}
