package dns

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// Table holds the DNS records of the cluster as one node serves them. Any number of readers can take a View at any
// time. Withdraw and Publish implement the phases of package apply, and must not be called concurrently.
type Table struct {
	tree atomic.Pointer[tree]

	mu   sync.Mutex
	zone *zone
	base *model.Snapshot // the last published snapshot
	// recordOverrides holds the served records of Services that do not match the snapshot in base. That happens in three
	// cases: Withdraw has removed some records, Publish has skipped the Service, or the records were restored from disk.
	recordOverrides map[model.ServiceName]serviceRecords
	// cachedRecords holds the records of large Services in base, so that they are not recomputed on every change.
	cachedRecords map[*model.Service]serviceRecords
	pending       pendingUpdate

	isRestored bool // the records come from an earlier process, and only a complete snapshot may replace them
}

// pendingUpdate holds the changes from Table.base to the next snapshot. Withdraw and Publish both use it, so the
// changes are computed only once.
type pendingUpdate struct {
	next              *model.Snapshot // nil if no update is pending
	changes           []serviceChange
	changedNamespaces []string // namespaces that were added or removed
}

// serviceChange describes a Service whose records may change.
type serviceChange struct {
	name            model.ServiceName
	old, new        *model.Service // the Service in Table.base and in the next snapshot
	served, desired serviceRecords
	// computeDesiredLater is true if desired is still empty, and Publish must compute it. It is set for Services that have
	// no records yet, so that the initial sync does not hold the records of all Services in memory at once.
	computeDesiredLater bool
}

// minCachedEndpoints is how many endpoints a Service needs for its records to be kept in Table.cachedRecords.
const minCachedEndpoints = 64

// NewTable returns an empty table. Until a complete snapshot is published, it answers SERVFAIL instead of NXDOMAIN.
func NewTable(z Zone) (*Table, error) {
	wireZone, err := newZone(z)
	if err != nil {
		return nil, err
	}

	t := &Table{
		zone:            wireZone,
		base:            model.EmptySnapshot(),
		recordOverrides: map[model.ServiceName]serviceRecords{},
		cachedRecords:   map[*model.Service]serviceRecords{},
	}
	t.tree.Store(t.newBaseTree().tree)
	return t, nil
}

// newBaseTree starts a new tree that contains only the fixed names, which do not depend on any Service.
func (t *Table) newBaseTree() treeEdit {
	edit := newTree(t.zone).startEdit()
	for _, label := range []string{"svc", "pod", "dns"} {
		edit.names.put(&nameEntry{name: t.zone.qualify(label)})
	}

	schemaVersion := singleRecordSet(TypeTXT, 28800, "\x051.1.0") // version of the Kubernetes DNS specification
	edit.names.put(&nameEntry{name: t.zone.qualify("dns-version"), rrsets: []rrset{schemaVersion}})

	t.setNameserver(edit, nil)
	return edit
}

// SetOptions replaces the options, and atomically switches all names to them. It rebuilds the records of all Services,
// which is acceptable because options rarely change.
func (t *Table) SetOptions(options Options) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Readers still use the old zone, so change a copy. Records that were computed with the old options are stale.
	z := *t.zone
	z.setOptions(options)
	t.zone = &z
	clear(t.cachedRecords)
	t.pending = pendingUpdate{}

	// Rebuild the tree from the last snapshot. Services in t.recordOverrides keep their current records.
	old := t.tree.Load()
	edit := t.newBaseTree()
	t.setNameserver(edit, t.dnsServiceAddrs())
	for ns := range t.base.Namespaces() {
		t.addNamespaceRefs(edit, ns, 1)
	}
	for svc := range t.base.Services() {
		if _, ok := t.recordOverrides[svc.Name]; !ok {
			t.replaceRecords(edit, svc.Name.Namespace, serviceRecords{}, t.baseRecords(svc, t.base.Node))
		}
	}
	for name, served := range t.recordOverrides {
		t.replaceRecords(edit, name.Namespace, serviceRecords{}, served)
	}

	edit.revision = old.revision
	edit.isSynced = old.isSynced
	t.tree.Store(edit.tree)
}

// dnsServiceAddrs returns the addresses that the table serves for the DNS Service.
func (t *Table) dnsServiceAddrs() []netip.Addr {
	name := t.zone.dnsService
	if records, ok := t.recordOverrides[name]; ok {
		return records.addrsOf(t.zone.serviceWireName(name))
	}
	return t.base.Service(name).ClusterIPsOrNil()
}

// setNameserver writes the NS record of the zone and the addresses of ns.dns.DOMAIN. The NS record points to the DNS
// Service if that has addresses, and to ns.dns.DOMAIN otherwise.
func (t *Table) setNameserver(edit treeEdit, serviceAddrs []netip.Addr) {
	nsDNS := nameRecords{name: t.zone.qualify("ns", "dns")}
	host := nsDNS.name
	addrs := t.zone.nameserverAddrs
	if len(serviceAddrs) > 0 {
		host = t.zone.serviceWireName(t.zone.dnsService)
		addrs = serviceAddrs
	}

	// Append the addresses to the NS record as glue. Their owner is a pointer to the host name in the NS record.
	nsSet := singleRecordSet(TypeNS, t.zone.ttl, host)
	hostOffset := uint16(answerSectionOffset(t.zone.domain) + recordHeaderLen)
	for _, addr := range addrs {
		nsDNS.addrRecords = append(nsDNS.addrRecords, addrRecord{addr: addr})
		nsSet.body += string(appendAddr(nil, pointerBits|hostOffset, t.zone.ttl, addr))
		nsSet.additionalCount++
	}

	edit.names.put(renderName(nsDNS, t.zone.ttl))
	edit.names.put(&nameEntry{name: t.zone.domain, rrsets: []rrset{nsSet}})
}

// Name returns the component's name for the reports of package apply.
func (t *Table) Name() string { return "dns" }

// Domain returns the cluster domain with its final dot.
func (t *Table) Domain() string { return formatName(t.tree.Load().zone.domain) }

// Ready reports whether a complete snapshot was published, and the reason if not.
func (t *Table) Ready() (ok bool, reason string) {
	if t.tree.Load().isSynced {
		return true, ""
	}
	return false, "waiting for the first complete reading of Services"
}

// Revision returns the revision of the last published snapshot.
func (t *Table) Revision() uint64 { return t.tree.Load().revision }

// Snapshot returns the last published snapshot. It waits for a running update, so queries must not call it.
func (t *Table) Snapshot() *model.Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.base
}

// Withdraw removes the records that are no longer in next. It does nothing if next is not complete.
//
// A name whose records all change keeps the old ones until Publish, because clients would otherwise cache that the name
// is gone. This is safe because the old addresses stay programmed until after Publish.
func (t *Table) Withdraw(ctx context.Context, next *model.Snapshot) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if !next.Complete {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	var edit treeEdit // started lazily, because most updates remove nothing
	changes := t.prepareUpdate(next).changes
	for i := range changes {
		change := &changes[i]
		if change.computeDesiredLater {
			continue // nothing is served for this Service yet
		}
		kept := intersectRecords(change.served, change.desired)
		if kept.equal(change.served) {
			continue
		}

		if edit.tree == nil {
			edit = t.tree.Load().startEdit()
		}
		// Remove the withdrawn records. Remember the remaining ones, because Publish applies its changes on top of them.
		t.replaceRecords(edit, change.name.Namespace, change.served, kept)
		t.recordOverrides[change.name] = kept
		change.served = kept
	}

	if edit.tree != nil {
		t.tree.Store(edit.tree)
	}
	return nil
}

// Publish starts serving the records of next. held reports which Services are held back because programming them
// failed. Those keep their current records until a later Publish no longer holds them.
func (t *Table) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if t.isRestored && !next.Complete {
		return nil // keep serving the records from disk until the initial sync has finished
	}

	edit := t.tree.Load().startEdit()
	update := t.prepareUpdate(next)
	if locationOf(t.base.Node) != locationOf(next.Node) {
		clear(t.cachedRecords) // the order of their addresses depends on the node's location
	}

	// Allocate a new map instead of clearing the old one. Go maps never shrink, so ranging over it would stay slow.
	t.recordOverrides = map[model.ServiceName]serviceRecords{}
	for _, change := range update.changes {
		if change.computeDesiredLater {
			change.desired = t.zone.recordsOf(change.new, next.Node)
		}

		// Keep the records of large Services, so that the next update need not compute them again.
		delete(t.cachedRecords, change.old)
		if change.new != nil && len(change.desired.ptrs) >= minCachedEndpoints {
			t.cachedRecords[change.new] = change.desired
		}

		if held != nil && held(change.name) {
			t.recordOverrides[change.name] = change.served
			continue
		}

		t.replaceRecords(edit, change.name.Namespace, change.served, change.desired)
		if change.name == t.zone.dnsService { // the zone's NS record includes the DNS Service's addresses
			t.setNameserver(edit, change.new.ClusterIPsOrNil())
		}
	}

	// Create NAMESPACE.svc and NAMESPACE.pod for new namespaces, and release those names for deleted ones.
	for _, ns := range update.changedNamespaces {
		delta := boolToInt(next.HasNamespace(ns)) - boolToInt(t.base.HasNamespace(ns))
		t.addNamespaceRefs(edit, ns, delta)
	}

	t.base = next
	t.pending = pendingUpdate{}
	t.isRestored = false

	edit.revision = next.Revision
	edit.isSynced = edit.isSynced || next.Complete
	t.tree.Store(edit.tree)
	return nil
}

// prepareUpdate finds the Services whose records may change with the snapshot next. These are the Services that differ
// from t.base, those in t.recordOverrides and, if the node's topology zone has changed, those that depend on it. It
// caches the result in t.pending, so that Publish can reuse the work of Withdraw.
func (t *Table) prepareUpdate(next *model.Snapshot) *pendingUpdate {
	if t.pending.next == next {
		return &t.pending // an earlier phase has already computed it
	}

	diff := model.Diff(t.base, next)
	update := pendingUpdate{
		next:              next,
		changedNamespaces: diff.Namespaces,
		changes:           make([]serviceChange, 0, len(diff.Services)),
	}
	for _, change := range diff.Services {
		update.changes = append(update.changes, t.newServiceChange(change.Name, next))
	}

	nodeMoved := locationOf(t.base.Node) != locationOf(next.Node)
	if len(t.recordOverrides) == 0 && !nodeMoved {
		t.pending = update
		return &t.pending
	}

	// Add the Services that did not change themselves, but whose records may still differ.
	included := make(map[model.ServiceName]bool, len(diff.Services))
	for _, change := range diff.Services {
		included[change.Name] = true
	}
	include := func(name model.ServiceName) {
		if !included[name] {
			included[name] = true
			update.changes = append(update.changes, t.newServiceChange(name, next))
		}
	}

	for name := range t.recordOverrides {
		include(name)
	}
	if nodeMoved { // rare: the node has a new topology zone
		for svc := range next.Services() {
			if svc.Headless && (svc.PreferSameNode || svc.PreferSameZone) {
				include(svc.Name)
			}
		}
	}

	t.pending = update
	return &t.pending
}

// newServiceChange collects the records that are served for a Service now, and those that it has in next.
func (t *Table) newServiceChange(name model.ServiceName, next *model.Snapshot) serviceChange {
	change := serviceChange{name: name, old: t.base.Service(name), new: next.Service(name)}
	if served, ok := t.recordOverrides[name]; ok {
		change.served = served
	} else {
		change.served = t.baseRecords(change.old, t.base.Node)
	}

	change.computeDesiredLater = change.served.equal(serviceRecords{})
	if !change.computeDesiredLater {
		change.desired = t.zone.recordsOf(change.new, next.Node)
	}
	return change
}

// nodeLocation holds the properties of a node that affect the order of addresses in answers.
type nodeLocation struct{ node, zone string }

func locationOf(node *model.Node) nodeLocation {
	if node == nil {
		return nodeLocation{}
	}
	return nodeLocation{node: node.Name, zone: node.Zone}
}

// baseRecords returns the records of a Service in t.base, from t.cachedRecords if possible.
func (t *Table) baseRecords(svc *model.Service, node *model.Node) serviceRecords {
	if records, ok := t.cachedRecords[svc]; ok {
		return records
	}
	return t.zone.recordsOf(svc, node)
}

// replaceRecords replaces the records of one Service in the tree. Unchanged names are not touched.
func (t *Table) replaceRecords(edit treeEdit, namespace string, from, to serviceRecords) {
	edit.replaceNames(from.names, to.names)

	for _, ptr := range from.ptrs {
		if _, kept := slices.BinarySearchFunc(to.ptrs, ptr, ptrRecord.compare); !kept {
			edit.removePTRName(ptr.addr, ptr.storedForm(from.serviceWireName))
		}
	}
	for _, ptr := range to.ptrs {
		if _, existed := slices.BinarySearchFunc(from.ptrs, ptr, ptrRecord.compare); !existed {
			edit.addPTRName(ptr.addr, ptr.storedForm(to.serviceWireName))
		}
	}

	// NAMESPACE.svc must exist while any Service has names below it, so count this Service as a reference.
	delta := boolToInt(len(to.names) > 0) - boolToInt(len(from.names) > 0)
	t.addNamespaceRefs(edit, namespace, delta)
}

// replaceNames walks two sorted lists of names in parallel. It deletes the names that are only in from, and renders
// those that are new or changed in to.
func (e treeEdit) replaceNames(from, to []nameRecords) {
	for _, desired := range to {
		// Old names that sort before the desired name are no longer wanted.
		for len(from) > 0 && from[0].name < desired.name {
			e.names.delete(from[0].name)
			from = from[1:]
		}

		unchanged := false
		if len(from) > 0 && from[0].name == desired.name {
			unchanged = from[0].equal(desired)
			from = from[1:]
		}
		if !unchanged {
			e.names.put(renderName(desired, e.zone.ttl))
		}
	}

	for _, old := range from {
		e.names.delete(old.name)
	}
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// addNamespaceRefs adds delta to the reference counts of NAMESPACE.svc and NAMESPACE.pod. These names exist while their
// count is not zero. The Namespace object holds one reference, and so does each of its Services that has names.
func (t *Table) addNamespaceRefs(e treeEdit, namespace string, delta int) {
	for _, kind := range []string{"svc", "pod"} {
		name := t.zone.qualify(namespace, kind)
		hidden := !t.zone.options.exposesNamespace(namespace) || (kind == "pod" && t.zone.options.Pods == PodsDisabled)
		if name == "" || delta == 0 || hidden {
			continue
		}

		refs := delta
		if old := e.names.find([]byte(name)); old != nil {
			refs += old.namespaceRefs
		}
		if refs == 0 {
			e.names.delete(name)
		} else {
			e.names.put(&nameEntry{name: name, namespaceRefs: refs})
			e.namespaceInitials.add(len(namespace), namespace[0])
		}
	}
}

// View is an immutable snapshot of a Table. Taking one is cheap.
type View struct{ tree *tree }

// View returns the current contents of the table.
func (t *Table) View() View { return View{t.tree.Load()} }
