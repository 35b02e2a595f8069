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
	overrides map[model.ServiceName]records
	// plans remembers the records of large Services of base, which otherwise each change would compute again.
	plans map[*model.Service]records
	round round

	restored bool // the names come from an earlier process, and only a complete snapshot replaces them
}

// round has the changes of one snapshot, for both phases.
type round struct {
	next       *model.Snapshot // nil: nothing is known
	changes    []change
	namespaces []string // that came or went
}

// change is a Service whose records may change.
type change struct {
	name          model.ServiceName
	old, new      *model.Service // in base and in next
	shown, wanted records
	// unplanned says that the Service is new, and that Publish computes wanted. So a start holds few records at once.
	unplanned bool
}

const largePlan = 64 // endpoints

// NewTable makes an empty table. Until a complete snapshot is published, it answers SERVFAIL instead of NXDOMAIN.
func NewTable(z Zone) (*Table, error) {
	wz, err := newZone(z)
	if err != nil {
		return nil, err
	}
	t := &Table{
		zone:      wz,
		base:      model.EmptySnapshot(),
		overrides: map[model.ServiceName]records{},
		plans:     map[*model.Service]records{},
	}
	t.tree.Store(t.bare().tree)
	return t, nil
}

// bare starts a tree with the names that do not come from Services.
func (t *Table) bare() edit {
	e := newTree(t.zone).edit()
	for _, l := range []string{"svc", "pod", "dns"} {
		e.names.put(&entry{name: t.zone.under(l)})
	}
	e.names.put(&entry{name: t.zone.under("dns-version"), sets: []rrset{oneName(TypeTXT, 28800, "\x051.1.0")}})
	t.nameserver(e, nil)
	return e
}

// SetOptions changes the options in one step for all names. It is rare, and goes over all Services.
func (t *Table) SetOptions(o Options) {
	t.mu.Lock()
	defer t.mu.Unlock()

	z := *t.zone
	z.setOptions(o)
	t.zone = &z
	clear(t.plans)
	t.round = round{}
	old := t.tree.Load()
	e := t.bare()
	t.nameserver(e, t.serviceAddrs())
	for ns := range t.base.Namespaces() {
		t.refer(e, ns, 1)
	}

	for s := range t.base.Services() {
		if _, ok := t.overrides[s.Name]; !ok {
			t.change(e, s.Name.Namespace, records{}, t.plan(s, t.base.Node))
		}
	}

	for name, shown := range t.overrides {
		t.change(e, name.Namespace, records{}, shown)
	}

	e.revision = old.revision
	e.complete = old.complete
	t.tree.Store(e.tree)
}

// serviceAddrs are the addresses that the DNS Service has in the table.
func (t *Table) serviceAddrs() []netip.Addr {
	name := t.zone.service
	if r, ok := t.overrides[name]; ok {
		return r.addrs(t.zone.under(name.Name, name.Namespace, "svc"))
	}
	return t.base.Service(name).ClusterAddrs()
}

// nameserver names the server of the zone: the DNS Service where it has addresses, else ns.dns below the domain.
func (t *Table) nameserver(e edit, service []netip.Addr) {
	host := t.zone.under("ns", "dns")
	addrs := t.zone.addrs
	ns := named{name: host}
	if len(service) > 0 {
		host = t.zone.under(t.zone.service.Name, t.zone.service.Namespace, "svc")
		addrs = service
	}

	r := oneName(TypeNS, t.zone.ttl, host)
	target := uint16(headerLen + len(t.zone.domain) + 4 + len(r.body) - len(host))
	for _, a := range addrs {
		ns.items = append(ns.items, item{addr: a})
		r.body += string(appendAddr(nil, 0xC000|target, t.zone.ttl, a))
		r.extra++
	}

	e.names.put(render(ns, t.zone.ttl))
	e.names.put(&entry{name: t.zone.domain, sets: []rrset{r}})
}

// Name is the component's name in reports of package apply.
func (t *Table) Name() string { return "dns" }

// Domain is the cluster domain with its final dot.
func (t *Table) Domain() string { return text(t.tree.Load().zone.domain) }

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

	var e edit // mostly nothing goes
	changes := t.roundTo(next).changes
	for i := range changes {
		c := &changes[i]
		if c.unplanned {
			continue
		}
		kept := narrow(c.shown, c.wanted)
		if kept.equal(c.shown) {
			continue
		}
		if e.tree == nil {
			e = t.tree.Load().edit()
		}
		t.change(e, c.name.Namespace, c.shown, kept)
		t.overrides[c.name], c.shown = kept, kept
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

	e := t.tree.Load().edit()
	r := t.roundTo(next)
	if placeOf(t.base.Node) != placeOf(next.Node) {
		clear(t.plans)
	}

	t.overrides = map[model.ServiceName]records{} // one that was large is slow to go through even when it is empty
	for _, c := range r.changes {
		if c.unplanned {
			c.wanted = t.zone.recordsOf(c.new, next.Node)
		}

		delete(t.plans, c.old)
		if c.new != nil && len(c.wanted.pointers) >= largePlan {
			t.plans[c.new] = c.wanted
		}
		if held != nil && held(c.name) {
			t.overrides[c.name] = c.shown
			continue
		}

		t.change(e, c.name.Namespace, c.shown, c.wanted)
		if c.name == t.zone.service {
			t.nameserver(e, c.new.ClusterAddrs())
		}
	}

	for _, ns := range r.namespaces {
		t.refer(e, ns, existence(next.HasNamespace(ns))-existence(t.base.HasNamespace(ns)))
	}

	t.base = next
	t.round = round{}
	t.restored = false
	e.revision = next.Revision
	e.complete = e.complete || next.Complete
	t.tree.Store(e.tree)
	return nil
}

// roundTo finds every Service that may show others than the records it has in next: those that differ, and those that
// do not show what base says.
func (t *Table) roundTo(next *model.Snapshot) *round {
	if t.round.next == next {
		return &t.round
	}

	diff := model.Diff(t.base, next)
	r := round{next: next, namespaces: diff.Namespaces, changes: make([]change, 0, len(diff.Services))}
	for _, c := range diff.Services {
		r.changes = append(r.changes, t.changeOf(c.Name, next))
	}

	moved := placeOf(t.base.Node) != placeOf(next.Node)
	if len(t.overrides) == 0 && !moved {
		t.round = r
		return &t.round
	}

	listed := make(map[model.ServiceName]bool, len(diff.Services))
	add := func(n model.ServiceName) {
		if !listed[n] {
			listed[n] = true
			r.changes = append(r.changes, t.changeOf(n, next))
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

	t.round = r
	return &t.round
}

func (t *Table) changeOf(n model.ServiceName, next *model.Snapshot) change {
	c := change{name: n, old: t.base.Service(n), new: next.Service(n)}
	if shown, ok := t.overrides[n]; ok {
		c.shown = shown
	} else {
		c.shown = t.plan(c.old, t.base.Node)
	}
	c.unplanned = c.shown.equal(records{})
	if !c.unplanned {
		c.wanted = t.zone.recordsOf(c.new, next.Node)
	}
	return c
}

// place is what the order of answers depends on.
type place struct{ node, zone string }

func placeOf(n *model.Node) place {
	if n == nil {
		return place{}
	}
	return place{n.Name, n.Zone}
}

// plan is recordsOf for a Service of base, which may be remembered.
func (t *Table) plan(s *model.Service, n *model.Node) records {
	if r, ok := t.plans[s]; ok {
		return r
	}
	return t.zone.recordsOf(s, n)
}

// change replaces the records of one Service. Names with equal contents are not touched.
func (t *Table) change(e edit, namespace string, from, to records) {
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
		e.names.put(render(n, e.zone.ttl))
	}

	for ; i < len(from.names); i++ {
		e.names.delete(from.names[i].name)
	}

	for _, p := range from.pointers {
		if _, ok := slices.BinarySearchFunc(to.pointers, p, pointer.compare); !ok {
			e.point(p.addr, p.below(from.service), false)
		}
	}

	for _, p := range to.pointers {
		if _, ok := slices.BinarySearchFunc(from.pointers, p, pointer.compare); !ok {
			e.point(p.addr, p.below(to.service), true)
		}
	}
	t.refer(e, namespace, existence(len(to.names) > 0)-existence(len(from.names) > 0))
}

func existence(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// refer counts the reasons for the name of a namespace to exist: the namespace itself, and every Service in it with
// names.
func (t *Table) refer(e edit, namespace string, delta int) {
	for _, kind := range []string{"svc", "pod"} {
		name := t.zone.under(namespace, kind)
		hidden := !t.zone.options.exposed(namespace) || (kind == "pod" && t.zone.options.Pods == PodsDisabled)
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
			e.names.put(&entry{name: name, refs: refs})
		}
	}
}

// View is one state of the table. It is cheap to take and does not change.
type View struct{ tree *tree }

// View returns the present state.
func (t *Table) View() View { return View{t.tree.Load()} }
