//go:build linux

// Package assign computes which elements of an nftables table change when Services change. It makes every decision that
// depends on earlier state: the IDs of pools and endpoints, and the slot of each endpoint.
//
// Assign is a pure function of a State and the plan of one Service. A Batch collects the resulting Changes and splits
// them into transactions, in an order that never breaks a lookup. Starting from any State, and after each transaction,
// a frontend whose class has N slots finds all N, and every slot finds its endpoint.
//
// This package does not choose endpoints (model.Select does), and it does not talk to the kernel.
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
	Name model.ServiceName
	// ServicePlan is nil if the Service needs no elements.
	*nftables.ServicePlan
	// DeleteRemovedFrontends deletes the frontends that are no longer in the plan. Without it they stay and keep their
	// endpoints.
	DeleteRemovedFrontends bool
	// WantsFrontend reports whether the plan of another Service contains a frontend. Assign calls it only if two Services
	// have the same frontend.
	WantsFrontend func(model.ServiceName, nftables.Key) bool
}

// conflictsWith reports whether owner, the current owner of a frontend, is another Service that still wants it. owner
// may be nil.
func (p *Plan) conflictsWith(owner *service, key nftables.Key) bool {
	return owner != nil && owner.name != p.Name && p.WantsFrontend(owner.name, key)
}

// Change holds the operations that bring one Service from its current State to its plan.
type Change struct {
	// NeedsReap is true if removed frontends were kept because Plan.DeleteRemovedFrontends was not set.
	NeedsReap bool

	steps           [NumSteps]stepOperations
	frontendUpdates []frontendUpdate
	newClasses      []rules.Class      // classes whose chain must be created, in order of creation
	service         *service           // the Service's new pools and addresses; nil if they do not change
	removedPools    []nftables.PoolKey // pools that StepClean deletes
	lastAllocatedIDs
}

// stepOperations lists the elements that one Step deletes and adds.
type stepOperations struct {
	del, add         []rules.Element
	initialEndpoints []initialEndpoints // more elements to add: the endpoints of empty pools
}

// frontendUpdate points a frontend at a pool and class, or deletes it.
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

// TooLargeError reports that a Service port exceeds a limit of the tables.
type TooLargeError struct {
	Advice       string // how the user can get below the limit
	Count, Limit int
}

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("%s: %d of at most %d", e.Advice, e.Count, e.Limit)
}

// ConflictError reports that a frontend already belongs to another Service.
type ConflictError struct {
	Key   nftables.Key
	Owner model.ServiceName
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("%s is a frontend of Service %s already; give one of the two another address or port",
		e.Key, e.Owner)
}

// Assign returns the change that brings a Service from the previous State to its plan.
func Assign(previous *State, plan Plan) (Change, error) {
	if plan.ServicePlan == nil {
		plan.ServicePlan = &nftables.ServicePlan{}
	}

	oldService := previous.services[plan.Name]
	if oldService == nil {
		oldService = &service{}
	}

	a := assignment{oldState: previous, plan: plan, oldService: oldService, pools: make([]assignedPool, len(plan.Pools))}
	a.lastAllocatedIDs = previous.lastAllocatedIDs
	a.service = &service{name: plan.Name, pools: map[nftables.PoolKey]uint32{}}
	maps.Copy(a.service.pools, oldService.pools)

	if err := a.choosePoolIDs(); err != nil {
		return Change{}, err
	}
	for i := range a.pools {
		// Skip the pools of the other IP family, which have no ID in this table.
		if a.pools[i].id != 0 {
			a.syncPool(&a.pools[i], &plan.Pools[i])
		}
	}
	a.updateFrontends()

	// Check the Service's old and new pools for elements that are no longer planned.
	for key, id := range a.service.pools {
		a.removeUnplanned(key, id)
	}

	a.collectAddrs()
	return a.Change, nil
}

// assignment holds the working state of one call of Assign. It modifies only its own Change, never the previous State.
type assignment struct {
	Change
	oldState   *State
	plan       Plan
	oldService *service       // the Service in the previous State; empty if it is new
	pools      []assignedPool // parallel to plan.Pools
}

// assignedPool is a planned pool together with its ID in the kernel. For a pool that belongs in the table of the other
// IP family, all fields stay zero.
type assignedPool struct {
	id           uint32
	class        rules.Class
	label        string
	sourceRanges []netip.Prefix // source ranges of all frontends that use the pool
}

// choosePoolIDs finds an ID for each planned pool, and collects the pool's source ranges. It prefers the ID that the
// Service already has. It returns a ConflictError if another Service has one of the frontends.
func (a *assignment) choosePoolIDs() error {
	if err := a.initPools(); err != nil {
		return err
	}

	for frontend, pool := range a.plannedFrontends() {
		pool.sourceRanges = append(pool.sourceRanges, frontend.SourceRanges...)

		current, exists := a.oldState.frontends[frontend.Key]
		if !exists {
			continue
		}
		owner := a.oldState.poolByID(current.PoolID).owner
		if a.plan.conflictsWith(owner, frontend.Key) {
			return &ConflictError{Key: frontend.Key, Owner: owner.name}
		}
		// After a restart, the kernel's pools have no known owner. Reuse the pool that this frontend already points to, if
		// its label names the same Service port.
		if owner == nil && pool.id == 0 && current.poolLabel == pool.label {
			pool.id = current.PoolID
		}
	}

	for i := range a.pools {
		pool := &a.pools[i]
		if pool.label == "" { // the pool belongs to the other IP family's table
			continue
		}
		if pool.id == 0 {
			pool.id = nextFreeID(&a.lastAllocatedIDs.pool, a.oldState.pools)
		}
		a.service.pools[a.plan.Pools[i].Key] = pool.id
	}
	return nil
}

// initPools sets the class, the label and the previous ID of each planned pool of this table's IP family. It returns a
// TooLargeError if a pool does not fit into the table.
func (a *assignment) initPools() error {
	for i := range a.pools {
		planned := &a.plan.Pools[i]
		key := planned.Key
		if key.IPv6 != a.oldState.is6 {
			continue
		}

		if size := max(len(planned.Endpoints), planned.Class.SlotCount); size > rules.MaxSlots {
			advice := fmt.Sprintf("spread the endpoints of port %q over more Services", key.PortName)
			return &TooLargeError{Advice: advice, Count: size, Limit: rules.MaxSlots}
		}

		// The label is stored as a comment in the kernel, and identifies the pool after a restart.
		label := fmt.Sprintf("%s %s/%s %s", a.plan.Name, key.PortName, key.Protocol, key.Policy)
		if n := len(label); n > nfnl.MaxCommentLen {
			return &TooLargeError{Advice: "shorten the names of Service and port", Count: n, Limit: nfnl.MaxCommentLen}
		}

		a.pools[i] = assignedPool{id: a.oldService.pools[key], class: rules.ClassFromPlan(planned.Class), label: label}
	}
	return nil
}

// plannedFrontends iterates over the planned frontends of this table's IP family, each with its pool.
func (a *assignment) plannedFrontends() iter.Seq2[*nftables.Frontend, *assignedPool] {
	return func(yield func(*nftables.Frontend, *assignedPool) bool) {
		for i := range a.plan.Frontends {
			f := &a.plan.Frontends[i]
			if f.Addr.Is6() != a.oldState.is6 {
				continue
			}
			if !yield(f, &a.pools[f.PoolIndex]) {
				return
			}
		}
	}
}

// nextFreeID advances *last to the next ID that is not taken, and returns it. After four billion IDs it wraps around
// to 1. By then, every session affinity entry that refers to such an old ID has expired.
func nextFreeID[V any](last *uint32, taken map[uint32]V) uint32 {
	for {
		*last++
		if _, ok := taken[*last]; !ok && *last != 0 {
			return *last
		}
	}
}

// syncPool brings the slots, counters and source ranges of a pool in line with the plan.
func (a *assignment) syncPool(pool *assignedPool, want *nftables.Pool) {
	if want.SlotsPerEndpoint == nil {
		a.syncSlots(pool.id, want.Endpoints)
	} else {
		a.syncWeightedSlots(pool.id, want)
	}
	a.addCounters(pool, want)
	a.syncSourceRanges(pool)
}

// addCounters adds a counter for each verdict that connections to the pool can get. A counter that is no longer needed
// stays, and keeps its value.
func (a *assignment) addCounters(pool *assignedPool, want *nftables.Pool) {
	for i, exists := range a.oldState.poolByID(pool.id).hasCounter {
		if exists {
			continue
		}

		verdict := model.Verdict(i)
		forSourceRanges := verdict == model.Drop && len(pool.sourceRanges) > 0
		forUnserved := verdict == model.NoBackendVerdict(want.Key.Protocol) && want.Class.NoBackendFraction > 0
		if verdict == want.Class.Verdict || forSourceRanges || forUnserved {
			a.addElement(StepPrepare, rules.Element{Set: rules.PoolCounterSet, PoolID: pool.id, Verdict: verdict})
		}
	}
}

// syncSourceRanges replaces the source ranges of a pool with the planned ones. The kernel rejects overlapping ranges,
// so one transaction both deletes the old ranges and adds the new ones. If the plan has no ranges, the old ones stay
// until no frontend uses them; removeUnplanned then deletes them.
func (a *assignment) syncSourceRanges(pool *assignedPool) {
	if len(pool.sourceRanges) == 0 {
		return
	}

	have := a.oldState.poolByID(pool.id).sourceRanges
	want := map[netip.Prefix]bool{}
	for _, cidr := range pool.sourceRanges {
		if !want[cidr] && !have[cidr] {
			a.addElement(StepPrepare, rules.Element{Set: rules.SourceRangeSet, PoolID: pool.id, Prefix: cidr})
		}
		want[cidr] = true
	}

	for cidr := range have {
		if !want[cidr] {
			a.deleteElement(StepPrepare, rules.Element{Set: rules.SourceRangeSet, PoolID: pool.id, Prefix: cidr})
		}
	}
}

// updateFrontends points every planned frontend at its pool and class.
func (a *assignment) updateFrontends() {
	for frontend, pool := range a.plannedFrontends() {
		class := pool.class
		class.HasSourceRanges = len(frontend.SourceRanges) > 0
		class.AdmitsCluster = frontend.AdmitsCluster
		a.updateFrontend(frontend.Key, Frontend{PoolID: pool.id, Class: class, poolLabel: pool.label})
		a.setMasquerade(frontend.Key, frontend.Masquerade)
	}
}

// updateFrontend queues an update if the frontend differs from want. It also queues the creation of any chain that the
// frontend needs and that does not exist yet.
func (a *assignment) updateFrontend(key nftables.Key, want Frontend) {
	if current, exists := a.oldState.frontends[key]; !exists || current != want {
		a.frontendUpdates = append(a.frontendUpdates, frontendUpdate{key: key, frontend: want})
	}

	for _, class := range []rules.Class{want.Class.WithoutSourceRanges(), want.Class} {
		isStatic := class == rules.RejectClass || class == rules.DropClass
		if !isStatic && !a.oldState.classes[class] {
			a.newClasses = append(a.newClasses, class)
		}
	}
}

// setMasquerade turns masquerading for a frontend on or off. It is turned on before the frontend is updated, and turned
// off only afterwards.
func (a *assignment) setMasquerade(key nftables.Key, want bool) {
	e := rules.Element{Set: rules.MasqueradeSet, Key: key}
	have := a.oldState.masqueraded[key]
	switch {
	case want && !have:
		a.addElement(StepPrepare, e)
	case !want && have:
		a.deleteElement(StepClean, e)
	}
}

// removeUnplanned deletes what the plan no longer contains for one pool: its frontends, its source ranges, or the whole
// pool. If Plan.DeleteRemovedFrontends is false, a removed frontend is kept for now, and so is its pool.
func (a *assignment) removeUnplanned(key nftables.PoolKey, poolID uint32) {
	i, isPlanned := slices.BinarySearchFunc(a.plan.Pools, key, func(p nftables.Pool, k nftables.PoolKey) int {
		return p.Key.Compare(k)
	})
	pool := a.oldState.poolByID(poolID)

	awaitsReap := false
	for _, frontendKey := range pool.frontends {
		if _, _, ok := a.plan.Frontend(frontendKey); ok {
			continue
		}
		if a.plan.DeleteRemovedFrontends {
			a.frontendUpdates = append(a.frontendUpdates, frontendUpdate{key: frontendKey, deleted: true})
			a.setMasquerade(frontendKey, false)
			continue
		}

		// Keep the removed frontend working until Reap. Its pool may shrink or grow in the meantime, so update the frontend's
		// class, which holds the number of slots.
		awaitsReap = true
		if isPlanned {
			frontend := a.oldState.frontends[frontendKey]
			class := a.pools[i].class
			class.HasSourceRanges = frontend.Class.HasSourceRanges
			class.AdmitsCluster = frontend.Class.AdmitsCluster
			frontend.Class = class
			a.updateFrontend(frontendKey, frontend)
		}
	}
	if awaitsReap {
		a.NeedsReap = true
		return
	}

	// No removed frontend uses the pool any more, so delete the elements that the plan no longer needs.
	deleteOnClean := func(e rules.Element) { a.deleteElement(StepClean, e) }
	if !isPlanned || len(a.pools[i].sourceRanges) == 0 {
		pool.forEachElement(poolID, rules.SourceRangeSet, deleteOnClean)
	}
	if !isPlanned {
		a.syncSlots(poolID, nil) // deletes all slots and endpoints
		pool.forEachElement(poolID, rules.PoolCounterSet, deleteOnClean)
		a.removedPools = append(a.removedPools, key)
	}
}

// collectAddrs records the addresses that the Service needs in the address sets, such as its ClusterIPs.
func (a *assignment) collectAddrs() {
	addrsBySet := map[rules.SetName][]netip.Addr{
		rules.HairpinSet:        a.plan.HairpinIPs,
		rules.ClusterIPSet:      a.plan.ClusterIPs,
		rules.LoadBalancerIPSet: a.plan.LoadBalancerIPs,
		rules.PassthroughIPSet:  a.plan.PassthroughIPs,
	}
	for set, addrs := range addrsBySet {
		for _, addr := range addrs {
			if addr.Is6() == a.oldState.is6 {
				a.service.addrs = append(a.service.addrs, addrElement{set: set, addr: addr})
			}
		}
	}
	if a.plan.DeleteRemovedFrontends {
		return
	}

	// Until Reap, keep the removed ClusterIPs and LoadBalancer IPs, so that their unused ports stay closed.
	for _, old := range a.oldService.addrs {
		closesPorts := old.set == rules.ClusterIPSet || old.set == rules.LoadBalancerIPSet
		if closesPorts && !slices.Contains(a.service.addrs, old) {
			a.service.addrs = append(a.service.addrs, old)
		}
	}
}
