package dns

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// Table has the names of the cluster as one node sees it. Any number of readers can take a View at any time. Withdraw
// and Publish are the phases of package apply, and must not be called at the same time.
type Table struct {
	tree atomic.Pointer[tree]

	mu   sync.Mutex
	zone *zone
	base *model.Snapshot // what was last published
	// Services whose names are not those of base: withdrawn and not yet published again, or held.
	overrides map[model.ServiceName]serviceRecords
	// cachedRecords remembers the records of large Services of base, which otherwise each change would compute again.
	cachedRecords map[*model.Service]serviceRecords
	pending       pendingUpdate

	restored bool // the names come from an earlier process, and only a complete snapshot replaces them
}

// pendingUpdate has the changes of one snapshot, for both phases.
type pendingUpdate struct {
	next       *model.Snapshot // nil: nothing is known
	changes    []serviceChange
	namespaces []string // that came or went
}

// serviceChange is a Service whose records may change.
type serviceChange struct {
	name            model.ServiceName
	old, new        *model.Service // in base and in next
	served, desired serviceRecords
	// deferred says that the Service is new, and that Publish computes wanted. So a start holds few records at once.
	deferred bool
}

const minCachedEndpoints = 64 // endpoints

// NewTable makes an empty table. Until a complete snapshot is published, it answers SERVFAIL instead of NXDOMAIN.
func NewTable(z Zone) (*Table, error) {
	wz, err := newZone(z)
	if err != nil {
		return nil, err
	}
	t := &Table{
		zone:          wz,
		base:          model.EmptySnapshot(),
		overrides:     map[model.ServiceName]serviceRecords{},
		cachedRecords: map[*model.Service]serviceRecords{},
	}
	t.tree.Store(t.newBaseTree().tree)
	return t, nil
}

// newBaseTree starts a tree with the names that do not come from Services.
func (t *Table) newBaseTree() treeEdit {
	e := newTree(t.zone).startEdit()
	for _, l := range []string{"svc", "pod", "dns"} {
		e.names.put(&nameEntry{name: t.zone.qualify(l)})
	}
	e.names.put(&nameEntry{name: t.zone.qualify("dns-version"), sets: []rrset{singleRecordSet(TypeTXT, 28800, "\x051.1.0")}})
	t.setNameserver(e, nil)
	return e
}

// SetOptions changes the options in one step for all names. It is rare, and goes over all Services.
func (t *Table) SetOptions(o Options) {
	t.mu.Lock()
	defer t.mu.Unlock()

	z := *t.zone
	z.setOptions(o)
	t.zone = &z
	clear(t.cachedRecords)
	t.pending = pendingUpdate{}
	old := t.tree.Load()
	e := t.newBaseTree()
	t.setNameserver(e, t.serviceAddrs())
	for ns := range t.base.Namespaces() {
		t.addNamespaceRefs(e, ns, 1)
	}

	for s := range t.base.Services() {
		if _, ok := t.overrides[s.Name]; !ok {
			t.replaceRecords(e, s.Name.Namespace, serviceRecords{}, t.baseRecords(s, t.base.Node))
		}
	}

	for name, served := range t.overrides {
		t.replaceRecords(e, name.Namespace, serviceRecords{}, served)
	}

	e.revision = old.revision
	e.complete = old.complete
	t.tree.Store(e.tree)
}

// serviceAddrs are the addresses that the DNS Service has in the table.
func (t *Table) serviceAddrs() []netip.Addr {
	name := t.zone.service
	if r, ok := t.overrides[name]; ok {
		return r.addrsOf(t.zone.qualify(name.Name, name.Namespace, "svc"))
	}
	return t.base.Service(name).ClusterAddrs()
}

// setNameserver names the server of the zone: the DNS Service where it has addresses, else ns.dns below the domain.
func (t *Table) setNameserver(e treeEdit, serviceAddrs []netip.Addr) {
	host := t.zone.qualify("ns", "dns")
	addrs := t.zone.addrs
	ns := nameRecords{name: host}
	if len(serviceAddrs) > 0 {
		host = t.zone.qualify(t.zone.service.Name, t.zone.service.Namespace, "svc")
		addrs = serviceAddrs
	}

	nsSet := singleRecordSet(TypeNS, t.zone.ttl, host)
	hostOffset := uint16(headerLen + len(t.zone.domain) + 4 + len(nsSet.body) - len(host))
	for _, a := range addrs {
		ns.items = append(ns.items, addrRecord{addr: a})
		nsSet.body += string(appendAddr(nil, 0xC000|hostOffset, t.zone.ttl, a))
		nsSet.extra++
	}

	e.names.put(renderName(ns, t.zone.ttl))
	e.names.put(&nameEntry{name: t.zone.domain, sets: []rrset{nsSet}})
}

// Name is the component's name in reports of package apply.
func (t *Table) Name() string { return "dns" }

// Domain is the cluster domain with its final dot.
func (t *Table) Domain() string { return formatName(t.tree.Load().zone.domain) }

// Ready reports whether a complete snapshot was published, and the reason if not.
func (t *Table) Ready() (ok bool, reason string) {
	if t.tree.Load().complete {
		return true, ""
	}
	return false, "waiting for the first complete reading of Services"
}

// Revision is the number of the snapshot that was last published.
func (t *Table) Revision() uint64 { return t.tree.Load().revision }

// Withdraw removes the records that next no longer has. A name whose contents change completely keeps the old ones
// until Publish: their addresses stay programmed until the phase reap, and clients would cache the answer that the name
// is gone. For a snapshot that is not complete, it removes nothing.
func (t *Table) Withdraw(ctx context.Context, next *model.Snapshot) error {
	if err := ctx.Err(); err != nil || !next.Complete {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	var e treeEdit // mostly nothing goes
	changes := t.prepareUpdate(next).changes
	for i := range changes {
		c := &changes[i]
		if c.deferred {
			continue
		}
		kept := intersectRecords(c.served, c.desired)
		if kept.equal(c.served) {
			continue
		}
		if e.tree == nil {
			e = t.tree.Load().startEdit()
		}
		t.replaceRecords(e, c.name.Namespace, c.served, kept)
		t.overrides[c.name], c.served = kept, kept
	}

	if e.tree != nil {
		t.tree.Store(e.tree)
	}
	return nil
}

// Publish adds the records of next. A Service that is held, because its programming failed, keeps its records until a
// Publish no longer holds it.
func (t *Table) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.restored && !next.Complete {
		return nil // it knows less than what was restored
	}

	e := t.tree.Load().startEdit()
	update := t.prepareUpdate(next)
	if locationOf(t.base.Node) != locationOf(next.Node) {
		clear(t.cachedRecords)
	}

	t.overrides = map[model.ServiceName]serviceRecords{} // one that was large is slow to go through even when it is empty
	for _, c := range update.changes {
		if c.deferred {
			c.desired = t.zone.recordsOf(c.new, next.Node)
		}

		delete(t.cachedRecords, c.old)
		if c.new != nil && len(c.desired.ptrs) >= minCachedEndpoints {
			t.cachedRecords[c.new] = c.desired
		}
		if held != nil && held(c.name) {
			t.overrides[c.name] = c.served
			continue
		}

		t.replaceRecords(e, c.name.Namespace, c.served, c.desired)
		if c.name == t.zone.service {
			t.setNameserver(e, c.new.ClusterAddrs())
		}
	}

	for _, ns := range update.namespaces {
		t.addNamespaceRefs(e, ns, boolToInt(next.HasNamespace(ns))-boolToInt(t.base.HasNamespace(ns)))
	}

	t.base = next
	t.pending = pendingUpdate{}
	t.restored = false
	e.revision = next.Revision
	e.complete = e.complete || next.Complete
	t.tree.Store(e.tree)
	return nil
}

// prepareUpdate finds every Service that may show others than the records it has in next: those that differ, and those that
// do not show what base says.
func (t *Table) prepareUpdate(next *model.Snapshot) *pendingUpdate {
	if t.pending.next == next {
		return &t.pending
	}

	diff := model.Diff(t.base, next)
	update := pendingUpdate{next: next, namespaces: diff.Namespaces, changes: make([]serviceChange, 0, len(diff.Services))}
	for _, c := range diff.Services {
		update.changes = append(update.changes, t.newServiceChange(c.Name, next))
	}

	moved := locationOf(t.base.Node) != locationOf(next.Node)
	if len(t.overrides) == 0 && !moved {
		t.pending = update
		return &t.pending
	}

	listed := make(map[model.ServiceName]bool, len(diff.Services))
	add := func(n model.ServiceName) {
		if !listed[n] {
			listed[n] = true
			update.changes = append(update.changes, t.newServiceChange(n, next))
		}
	}

	for _, c := range diff.Services {
		listed[c.Name] = true
	}

	for name := range t.overrides {
		add(name)
	}

	for s := range next.Services() {
		if !moved { // rare: this node got another zone
			break
		}
		if s.Headless && (s.PreferSameNode || s.PreferSameZone) {
			add(s.Name)
		}
	}

	t.pending = update
	return &t.pending
}

func (t *Table) newServiceChange(name model.ServiceName, next *model.Snapshot) serviceChange {
	c := serviceChange{name: name, old: t.base.Service(name), new: next.Service(name)}
	if shown, ok := t.overrides[name]; ok {
		c.served = shown
	} else {
		c.served = t.baseRecords(c.old, t.base.Node)
	}
	c.deferred = c.served.equal(serviceRecords{})
	if !c.deferred {
		c.desired = t.zone.recordsOf(c.new, next.Node)
	}
	return c
}

// nodeLocation is what the order of answers depends on.
type nodeLocation struct{ node, zone string }

func locationOf(n *model.Node) nodeLocation {
	if n == nil {
		return nodeLocation{}
	}
	return nodeLocation{n.Name, n.Zone}
}

// baseRecords is recordsOf for a Service of base, which may be remembered.
func (t *Table) baseRecords(s *model.Service, n *model.Node) serviceRecords {
	if r, ok := t.cachedRecords[s]; ok {
		return r
	}
	return t.zone.recordsOf(s, n)
}

// replaceRecords replaces the records of one Service. Names with equal contents are not touched.
func (t *Table) replaceRecords(e treeEdit, namespace string, from, to serviceRecords) {
	i := 0
	for _, n := range to.names {
		for ; i < len(from.names) && from.names[i].name < n.name; i++ {
			e.names.delete(from.names[i].name)
		}
		if i < len(from.names) && from.names[i].name == n.name {
			i++
			if from.names[i-1].equal(n) {
				continue
			}
		}
		e.names.put(renderName(n, e.zone.ttl))
	}

	for ; i < len(from.names); i++ {
		e.names.delete(from.names[i].name)
	}

	for _, p := range from.ptrs {
		if _, ok := slices.BinarySearchFunc(to.ptrs, p, ptrRecord.compare); !ok {
			e.updatePTRName(p.addr, p.storedForm(from.service), false)
		}
	}

	for _, p := range to.ptrs {
		if _, ok := slices.BinarySearchFunc(from.ptrs, p, ptrRecord.compare); !ok {
			e.updatePTRName(p.addr, p.storedForm(to.service), true)
		}
	}
	t.addNamespaceRefs(e, namespace, boolToInt(len(to.names) > 0)-boolToInt(len(from.names) > 0))
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// addNamespaceRefs counts the reasons for the name of a namespace to exist: the namespace itself, and every Service in it with
// names.
func (t *Table) addNamespaceRefs(e treeEdit, namespace string, delta int) {
	for _, kind := range []string{"svc", "pod"} {
		name := t.zone.qualify(namespace, kind)
		hidden := !t.zone.options.exposesNamespace(namespace) || (kind == "pod" && t.zone.options.Pods == PodsDisabled)
		if name == "" || delta == 0 || hidden {
			continue
		}

		refs := delta
		if old := e.names.find([]byte(name)); old != nil {
			refs += old.refs
		}

		if refs == 0 {
			e.names.delete(name)
		} else {
			e.names.put(&nameEntry{name: name, refs: refs})
		}
	}
}

// View is one state of the table. It is cheap to take and does not change.
type View struct{ tree *tree }

// View returns the present state.
func (t *Table) View() View { return View{t.tree.Load()} }
