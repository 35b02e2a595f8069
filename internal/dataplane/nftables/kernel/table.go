//go:build linux

package kernel

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
)

// table manages the nftables table of one IP family.
type table struct {
	tableReader
	state          *assign.State
	pendingChanges *assign.Batch // changes for the next commit

	// isOutdated is true if the kernel's table was created with different rules, for example by another minato version.
	// The first commit replaces it.
	isOutdated bool
	// awaitsInitialSync is true while a new table does not have all Services yet. Until then the Service CIDRs are left
	// out, so that the table does not drop or refuse connections that kube-proxy may still serve.
	awaitsInitialSync bool

	nodeElements  map[rules.SetName][]nfnl.Element // desired contents of rules.NodeSets
	localAddrs    []netip.Prefix                   // the machine's addresses, if the kernel lacks the fib expression
	affinityUsage affinityUsage

	onFrontendRemoved func(nftables.Key) // called for each frontend that was deleted or replaced
	onInstalled       func()             // called once a new table has all Services
}

func newTable(kernel Kernel, spec rules.Table, onFrontendRemoved func(nftables.Key), onInstalled func()) *table {
	t := &table{
		tableReader:       tableReader{Table: spec, kernel: kernel},
		onFrontendRemoved: onFrontendRemoved,
		onInstalled:       onInstalled,
	}
	t.resetState()
	return t
}

// resetState discards the recorded state and the pending changes. It remembers only which IDs were already allocated.
func (t *table) resetState() {
	t.state = assign.NewState(t.Family, t.state)
	t.pendingChanges = t.state.NewBatch()
}

// commitPending sends the pending changes to the kernel step by step, and updates the state after each step. It uses b
// as a buffer. After an error the state still matches the kernel, unless the error is nfnl.ErrUnknownOutcome.
func (t *table) commitPending(b *nfnl.Batch) error {
	changes := t.pendingChanges
	t.pendingChanges = t.state.NewBatch()
	if t.isOutdated {
		return t.replaceTable(changes)
	}

	for step := range assign.NumSteps {
		ops := changes.Operations(step)
		b.Reset()
		t.encodeOperations(b, ops)
		if err := t.kernel.Commit(b); err != nil {
			changes.Rollback()
			return err
		}
		t.markCommitted(changes, step, ops)
	}
	return nil
}

// markCommitted updates the state after the kernel has accepted a step, and reports the frontends that it deleted.
func (t *table) markCommitted(changes *assign.Batch, step assign.Step, ops assign.Operations) {
	changes.MarkCommitted(step, ops)
	for e := range ops.Del {
		if e.Set == rules.FrontendMap {
			t.onFrontendRemoved(e.Key)
		}
	}
}

// replaceTable replaces an outdated table with one that has this version's rules and all elements, in one transaction.
func (t *table) replaceTable(changes *assign.Batch) error {
	b := nfnl.NewBatch()
	b.DeleteTable(t.ID, t.Name)
	t.Install(b)
	for _, set := range rules.NodeSets {
		b.AddElements(t.ID, t.Name, set, t.nodeElements[set]...)
	}

	var steps [assign.NumSteps]assign.Operations
	for step := range assign.NumSteps {
		steps[step] = changes.Operations(step)
		t.encodeOperations(b, steps[step])
	}

	if err := t.kernel.Commit(b); err != nil {
		changes.Rollback()
		return fmt.Errorf("replace outdated table %s %s: %w", t.ID, t.Name, err)
	}

	t.isOutdated = false
	t.state.AddStaticElements()
	for step, ops := range steps {
		t.markCommitted(changes, assign.Step(step), ops)
	}

	t.onInstalled()
	return nil
}

// encodeOperations appends one step's operations to b, deletions first. It groups them by set, which takes fewer
// netlink messages.
func (t *table) encodeOperations(b *nfnl.Batch, ops assign.Operations) {
	enc := rules.Encoder{Family: t.Family}
	for _, set := range rules.ServiceSets {
		if set != rules.ClassChainMap {
			b.DeleteElementsSeq(t.ID, t.Name, set, encodeSet(ops.Del, set, enc.EncodeKey))
		}
	}

	// Classes are handled separately, because each one comes with a chain.
	t.DeleteClasses(b, extractClasses(ops.Del)...)
	for _, class := range extractClasses(ops.Add) {
		t.AddClass(b, class)
	}

	// Counters are expensive, so new endpoints get one only while the table has fewer than maxCountedEndpoints.
	endpoints := t.state.Len(rules.EndpointAddrMap)
	encodeWithCounter := func(e rules.Element) nfnl.Element {
		raw := enc.Encode(e)
		if e.Set == rules.EndpointAddrMap {
			raw.HasCounter = endpoints < maxCountedEndpoints
			endpoints++
		}
		return raw
	}
	for _, set := range rules.ServiceSets {
		if set != rules.ClassChainMap {
			b.AddElementsSeq(t.ID, t.Name, set, encodeSet(ops.Add, set, encodeWithCounter))
		}
	}
}

// encodeSet yields the encoded form of the elements that belong to one set. Each is valid only until the next one.
func encodeSet(
	elements iter.Seq[*rules.Element], set rules.SetName, encode func(rules.Element) nfnl.Element,
) iter.Seq[nfnl.Element] {
	return func(yield func(nfnl.Element) bool) {
		for e := range elements {
			if e.Set == set && !yield(encode(*e)) {
				return
			}
		}
	}
}

func extractClasses(elements iter.Seq[*rules.Element]) []rules.Class {
	var classes []rules.Class
	for e := range elements {
		if e.Set == rules.ClassChainMap {
			classes = append(classes, e.Class)
		}
	}
	return classes
}

// writeNodeSets writes the sets that depend only on the node, in one transaction. It skips sets that are already
// correct.
func (t *table) writeNodeSets(plan nftables.NodePlan, serviceCIDRs []netip.Prefix) error {
	// A new table gets no Service CIDRs yet, because it would drop traffic to the Services that it still lacks.
	if t.awaitsInitialSync {
		serviceCIDRs = nil
	}
	// Without the fib expression, the rules cannot test whether an address is local. So narrow the NodePort ranges to the
	// machine's current addresses.
	if t.NoFib {
		plan = plan.WithAddrs(t.localAddrs)
	}

	t.nodeElements = t.NodeElements(plan, serviceCIDRs)
	if t.isOutdated {
		return nil // replaceTable will write the sets together with the new table
	}

	b := nfnl.NewBatch()
	for _, set := range rules.NodeSets {
		same, hasCatchAll, err := t.compareNodeSet(set)
		if err != nil {
			return err
		}
		if same {
			continue
		}

		if hasCatchAll { // older kernels need the catch-all deleted separately; see nfnl.Batch.FlushSet
			b.DeleteElements(t.ID, t.Name, set, nfnl.Element{CatchAll: true})
		}
		b.FlushSet(t.ID, t.Name, set)
		b.AddElements(t.ID, t.Name, set, t.nodeElements[set]...)
	}

	if err := t.kernel.Commit(b); err != nil {
		return fmt.Errorf("write the node's own addresses to table %s %s: %w", t.ID, t.Name, err)
	}
	return nil
}

// packetDrainDelay is longer than the time that a packet takes from one netfilter hook to the next.
const packetDrainDelay = 50 * time.Millisecond

// deleteTable deletes the table from the kernel. It first stops DNAT of new connections, and waits for packets in
// flight. A packet that got DNAT but missed masquerading would break its connection permanently.
func (t *table) deleteTable() error {
	tables, err := t.kernel.Tables(t.ID)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(tables, func(listed nfnl.Table) bool { return listed.Name == t.Name }) {
		return nil
	}

	chains, err := t.kernel.Chains(t.ID, t.Name)
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
	// Flush the chains that do DNAT, but keep the one that masquerades.
	for _, c := range chains {
		if c.Type == "nat" && c.Hook != nfnl.Postrouting {
			b.FlushChain(t.ID, t.Name, c.Name)
		}
	}
	if err := t.kernel.Commit(b); err != nil {
		return err
	}
	time.Sleep(packetDrainDelay)

	b.Reset()
	b.DeleteTable(t.ID, t.Name)
	return t.kernel.Commit(b)
}
