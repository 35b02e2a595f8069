//go:build linux

// Package assign computes which elements of a table change when Services change. It decides everything that depends on
// earlier states: the ids of pools and endpoints, and the slot of each endpoint.
//
// Assign is a pure function of a State and the plan of one Service. A Batch collects Changes and divides them into
// transactions, in an order that never breaks a look-up: from any State, and after each transaction, a frontend of a
// class with N slots finds them all, and every slot finds its endpoint.
//
// It does not choose endpoints (model.Select does), and it does not talk to the kernel.
package assign

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Plan is the desired state of one Service.
type Plan struct {
	Name                  model.ServiceName
	*nftables.ServicePlan // nil: the Service needs nothing
	// Reap deletes the frontends that are no longer in the plan. Without it they stay and keep their endpoints.
	Reap bool
	// WantsFrontend reports whether the plan of another Service contains a frontend. Assign calls it only if two Services
	// have the same frontend.
	WantsFrontend func(model.ServiceName, nftables.Key) bool
}

// Change contains the operations that bring one Service from a State to its plan.
type Change struct {
	NeedsReap       bool // some frontends wait for Reap
	steps           [NumSteps]stepOperations
	frontendUpdates []frontendUpdate
	newClasses      []rules.Class // classes whose chain is missing; the base of a guarded class comes first
	service         *service      // the new state of the Service; nil: unchanged
	removedPools    []nftables.PoolKey
	lastIDs
}

type stepOperations struct {
	del, add     []rules.Element
	initialFills []initialFill // further elements to add
}

// frontendUpdate is the new destination of a frontend.
type frontendUpdate struct {
	key      nftables.Key
	frontend Frontend
	deleted  bool
}

func (c *Change) addElement(step Step, e rules.Element) {
	c.steps[step].add = append(c.steps[step].add, e)
}
func (c *Change) deleteElement(step Step, e rules.Element) {
	c.steps[step].del = append(c.steps[step].del, e)
}

// replaceElement deletes the element with e's key and adds e.
func (c *Change) replaceElement(step Step, e rules.Element) {
	c.deleteElement(step, e.KeyOnly())
	c.addElement(step, e)
}

// TooLargeError says that a port of a Service exceeds a limit of the tables.
type TooLargeError struct {
	Advice       string // advice to the user
	Count, Limit int
}

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("%s: %d of at most %d", e.Advice, e.Count, e.Limit)
}

// ConflictError says that a frontend already belongs to another Service.
type ConflictError struct {
	Key    nftables.Key
	Winner model.ServiceName
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("%s is a frontend of Service %s already; give one of the two another address or port",
		e.Key, e.Winner)
}

// Assign returns the change that brings a Service from the previous State to its plan.
func Assign(previous *State, plan Plan) (Change, error) {
	if plan.ServicePlan == nil {
		plan.ServicePlan = &nftables.ServicePlan{}
	}

	before := previous.services[plan.Name]
	if before == nil {
		before = &service{}
	}

	a := assignment{previous: previous, plan: plan, oldService: before, pools: make([]assignedPool, len(plan.Pools))}
	a.lastIDs = previous.lastIDs
	a.service = &service{name: plan.Name, pools: map[nftables.PoolKey]uint32{}}
	maps.Copy(a.service.pools, before.pools)
	if err := a.choosePoolIDs(); err != nil {
		return Change{}, err
	}

	for i := range a.pools {
		if p := &a.pools[i]; p.id != 0 {
			if want := &plan.Pools[i]; want.Slots == nil {
				a.syncSlots(p.id, want.Endpoints)
			} else {
				a.syncWeightedSlots(p.id, want)
			}
			a.addCounters(p, &plan.Pools[i])
			a.syncSourceRanges(p)
		}
	}

	a.updateFrontends()
	for key, id := range a.service.pools {
		a.removeUnplanned(key, id)
	}

	a.collectAddrs()
	return a.Change, nil
}

// assignment is the computation for one Service. It modifies only its own Change.
type assignment struct {
	Change
	previous   *State
	plan       Plan
	oldService *service
	pools      []assignedPool // one for each pool of the plan
}

// assignedPool is a pool of the plan with its id in the kernel. Pools of the other IP family have no id.
type assignedPool struct {
	id           uint32
	class        rules.Class
	label        string
	sourceRanges []netip.Prefix // client ranges of its guarded frontends
}

// choosePoolIDs finds an id for each pool of the plan. It prefers the pool that the Service already has. After a restart
// no Service has a pool, so it adopts the pool to which the frontend leads, if the label is the same. Otherwise it
// takes a new id.
func (a *assignment) choosePoolIDs() error {
	for i := range a.pools {
		p := &a.plan.Pools[i]
		if p.Key.IPv6 != a.previous.is6 {
			continue
		}
		label := fmt.Sprintf("%s %s/%s %s", a.plan.Name, p.Key.Port, p.Key.Protocol, p.Key.Policy)
		if n := max(len(p.Endpoints), p.Class.Slots); n > rules.MaxSlots {
			return &TooLargeError{fmt.Sprintf("spread the endpoints of port %q over more Services", p.Key.Port), n,
				rules.MaxSlots}
		}
		if n := len(label); n > nfnl.MaxCommentLen {
			return &TooLargeError{"shorten the names of Service and port", n, nfnl.MaxCommentLen}
		}
		a.pools[i] = assignedPool{id: a.oldService.pools[p.Key], class: rules.ClassFromPlan(p.Class), label: label}
	}

	for f, p := range a.plannedFrontends() {
		p.sourceRanges = append(p.sourceRanges, f.SourceRanges...)
		now, exists := a.previous.frontends[f.Key]
		switch of := a.previous.poolByID(now.Pool).owner; {
		case !exists:
		case of != nil && of.name != a.plan.Name && a.plan.WantsFrontend(of.name, f.Key):
			return &ConflictError{f.Key, of.name}
		case of == nil && p.id == 0 && now.label == p.label:
			p.id = now.Pool
		}
	}

	for i := range a.pools {
		if p := &a.pools[i]; p.label != "" {
			if p.id == 0 {
				p.id = nextFreeID(&a.lastIDs.pool, a.previous.pools)
			}
			a.service.pools[a.plan.Pools[i].Key] = p.id
		}
	}
	return nil
}

// plannedFrontends returns the plan's frontends of this table's IP family, with their pools.
func (a *assignment) plannedFrontends() iter.Seq2[*nftables.Frontend, *assignedPool] {
	return func(yield func(*nftables.Frontend, *assignedPool) bool) {
		for i := range a.plan.Frontends {
			if f := &a.plan.Frontends[i]; f.Addr.Is6() == a.previous.is6 && !yield(f, &a.pools[f.Pool]) {
				return
			}
		}
	}
}

// nextFreeID returns the next free id. After four billion ids it starts again at 1. By then, every client that was
// remembered under such an old id has been forgotten.
func nextFreeID[V any](last *uint32, taken map[uint32]V) uint32 {
	for {
		*last++
		if _, ok := taken[*last]; !ok && *last != 0 {
			return *last
		}
	}
}

// addCounters adds the counters that a pool needs for its verdicts. A counter that is no longer needed stays, and keeps its
// value.
func (a *assignment) addCounters(p *assignedPool, want *nftables.Pool) {
	for v, has := range a.previous.poolByID(p.id).hasCounter {
		if v := model.Verdict(v); !has && (v == want.Class.Verdict || (v == model.Drop && len(p.sourceRanges) > 0) ||
			(v == model.NoBackendVerdict(want.Key.Protocol) && want.Class.Unserved > 0)) {
			a.addElement(StepPrepare, rules.Element{Set: rules.SetCount, Pool: p.id, Verdict: v})
		}
	}
}

// syncSourceRanges changes the client ranges of a pool to those of the plan. The kernel refuses ranges that overlap, so the same
// transaction deletes the old ranges and adds the new ones. If the plan has no ranges, the old ones stay until no
// frontend uses them; leave deletes them then.
func (a *assignment) syncSourceRanges(p *assignedPool) {
	if len(p.sourceRanges) == 0 {
		return
	}

	want := map[netip.Prefix]bool{}
	for _, cidr := range p.sourceRanges {
		if !want[cidr] && !a.previous.poolByID(p.id).sourceRanges[cidr] {
			a.addElement(StepPrepare, rules.Element{Set: rules.SetSourceRanges, Pool: p.id, Prefix: cidr})
		}
		want[cidr] = true
	}

	for cidr := range a.previous.poolByID(p.id).sourceRanges {
		if !want[cidr] {
			a.deleteElement(StepPrepare, rules.Element{Set: rules.SetSourceRanges, Pool: p.id, Prefix: cidr})
		}
	}
}

// updateFrontends directs every frontend of the plan to its pool and class.
func (a *assignment) updateFrontends() {
	for f, p := range a.plannedFrontends() {
		class := p.class
		class.HasSourceRanges = len(f.SourceRanges) > 0
		a.updateFrontend(f.Key, Frontend{p.id, class, p.label})
		a.setMasquerade(f.Key, f.Masquerade)
	}
}

func (a *assignment) updateFrontend(k nftables.Key, to Frontend) {
	if now, exists := a.previous.frontends[k]; !exists || now != to {
		a.frontendUpdates = append(a.frontendUpdates, frontendUpdate{key: k, frontend: to})
	}
	for _, c := range []rules.Class{to.Class.Base(), to.Class} {
		if !a.previous.classes[c] && c != rules.RejectClass && c != rules.DropClass {
			a.newClasses = append(a.newClasses, c)
		}
	}
}

func (a *assignment) setMasquerade(k nftables.Key, want bool) {
	e := rules.Element{Set: rules.SetMasquerade, Key: k}
	switch now := a.previous.masqueraded[k]; {
	case want && !now:
		a.addElement(StepPrepare, e)
	case !want && now:
		a.deleteElement(StepClean, e)
	}
}

// removeUnplanned deletes the parts of a pool that are no longer in the plan. Without Reap, removed frontends stay, and so does
// their pool. If the pool is still in the plan, they follow its changes.
func (a *assignment) removeUnplanned(key nftables.PoolKey, id uint32) {
	i, planned := slices.BinarySearchFunc(a.plan.Pools, key,
		func(p nftables.Pool, k nftables.PoolKey) int { return p.Key.Compare(k) })
	pool := a.previous.poolByID(id)
	waits := false
	for _, k := range pool.frontends {
		if _, _, ok := a.plan.Frontend(k); ok {
			continue
		}

		if a.plan.Reap {
			a.frontendUpdates = append(a.frontendUpdates, frontendUpdate{key: k, deleted: true})
			a.setMasquerade(k, false)
			continue
		}

		waits, a.NeedsReap = true, true
		if planned {
			f := a.previous.frontends[k]
			guarded := f.Class.HasSourceRanges
			f.Class = a.pools[i].class
			f.Class.HasSourceRanges = guarded
			a.updateFrontend(k, f)
		}
	}

	clean := func(e rules.Element) { a.deleteElement(StepClean, e) }
	if !waits && (!planned || len(a.pools[i].sourceRanges) == 0) {
		pool.forEachElement(id, rules.SetSourceRanges, clean)
	}

	if !waits && !planned {
		a.syncSlots(id, nil)
		pool.forEachElement(id, rules.SetCount, clean)
		a.removedPools = append(a.removedPools, key)
	}
}

// collectAddrs collects the addresses of the plan. Without Reap, it keeps removed addresses too, so that their other ports
// stay closed.
func (a *assignment) collectAddrs() {
	for set, addrs := range map[rules.SetName][]netip.Addr{
		rules.SetHairpin:     a.plan.HairpinIPs,
		rules.SetVIP:         a.plan.ClusterIPs,
		rules.SetLB:          a.plan.LoadBalancerIPs,
		rules.SetPassthrough: a.plan.PassthroughIPs,
	} {
		for _, addr := range addrs {
			if addr.Is6() == a.previous.is6 {
				a.service.addrs = append(a.service.addrs, sharedAddr{set, addr})
			}
		}
	}

	for _, old := range a.oldService.addrs {
		if !a.plan.Reap && (old.set == rules.SetVIP || old.set == rules.SetLB) && !slices.Contains(a.service.addrs, old) {
			a.service.addrs = append(a.service.addrs, old)
		}
	}
}
