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

// table is the nftables table of one IP family.
type table struct {
	tableReader
	state   *assign.State
	pending *assign.Batch // to be committed next
	// outdated: the kernel has a table of this name with other rules. The first commit replaces it.
	outdated bool
	// awaitingServices: the table has no service ranges yet, because it is new and its Services are not all written. Until then
	// it must not drop or refuse connections to other addresses of these ranges: kube-proxy may still serve them.
	awaitingServices  bool
	nodeElements      map[rules.SetName][]nfnl.Element // contents of the sets that depend on the node alone
	localAddrs        []netip.Prefix                   // of the machine; only with NoFib
	affinity          affinityUsage
	onFrontendRemoved func(nftables.Key) // called for each frontend that was deleted or replaced
	onInstalled       func()             // called when a new table has all Services
}

func newTable(k Kernel, r rules.Table, ended func(nftables.Key), opened func()) *table {
	t := &table{tableReader: tableReader{r, k}, onFrontendRemoved: ended, onInstalled: opened}
	t.resetState()
	return t
}

// resetState forgets everything except which ids are used up.
func (t *table) resetState() {
	t.state = assign.NewState(t.Family, t.state)
	t.pending = t.state.NewBatch()
}

// commitPending sends the changes to the kernel step by step, and updates the state after each step. After an error, the state
// still equals the kernel, unless the error is nfnl.ErrUnknownOutcome. b provides memory.
func (t *table) commitPending(b *nfnl.Batch) error {
	changes := t.pending
	t.pending = t.state.NewBatch()
	if t.outdated {
		return t.replaceTable(changes)
	}

	for step := range assign.NumSteps {
		o := changes.Operations(step)
		b.Reset()
		t.encodeOperations(b, o)
		if err := t.kernel.Commit(b); err != nil {
			changes.Rollback()
			return err
		}
		t.markCommitted(changes, step, o)
	}
	return nil
}

// markCommitted updates the state after the kernel has accepted a step.
func (t *table) markCommitted(changes *assign.Batch, step assign.Step, ops assign.Operations) {
	changes.MarkCommitted(step, ops)
	for e := range ops.Del {
		if e.Set == rules.SetService {
			t.onFrontendRemoved(e.Key)
		}
	}
}

// replaceTable replaces an outdated table by one with the present rules and all elements, in one transaction.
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

	t.outdated = false
	t.state.AddStaticElements()
	for step, o := range steps {
		t.markCommitted(changes, assign.Step(step), o)
	}

	t.onInstalled()
	return nil
}

// encodeOperations encodes operations grouped by set, which takes fewer messages.
func (t *table) encodeOperations(b *nfnl.Batch, o assign.Operations) {
	enc := rules.Encoder{Family: t.Family}
	for _, set := range rules.ServiceSets {
		if set != rules.SetClass {
			b.DeleteElementsSeq(t.ID, t.Name, set, encodeSet(o.Del, set, enc.EncodeKey))
		}
	}

	t.DeleteClasses(b, extractClasses(o.Del)...)
	for _, c := range extractClasses(o.Add) {
		t.AddClass(b, c)
	}

	endpoints := t.state.Len(rules.SetEndpoint)
	for _, set := range rules.ServiceSets {
		if set != rules.SetClass {
			b.AddElementsSeq(t.ID, t.Name, set, encodeSet(o.Add, set, func(e rules.Element) nfnl.Element {
				n := enc.Encode(e)
				if set == rules.SetEndpoint {
					n.HasCounter = endpoints < maxCountedEndpoints
					endpoints++
				}
				return n
			}))
		}
	}
}

// encodeSet yields the elements of one set. Each is valid only until the next one.
func encodeSet(all iter.Seq[*rules.Element], set rules.SetName, encode func(rules.Element) nfnl.Element,
) iter.Seq[nfnl.Element] {
	return func(yield func(nfnl.Element) bool) {
		for e := range all {
			if e.Set == set && !yield(encode(*e)) {
				return
			}
		}
	}
}

func extractClasses(all iter.Seq[*rules.Element]) (out []rules.Class) {
	for e := range all {
		if e.Set == rules.SetClass {
			out = append(out, e.Class)
		}
	}
	return out
}

// writeNodeSets writes the sets that depend on the node alone, in one transaction. It skips sets that are already right.
func (t *table) writeNodeSets(plan nftables.NodePlan, serviceCIDRs []netip.Prefix) error {
	if t.awaitingServices {
		serviceCIDRs = nil
	}
	if t.NoFib {
		plan = plan.WithAddrs(t.localAddrs)
	}

	t.nodeElements = t.NodeElements(plan, serviceCIDRs)
	if t.outdated {
		return nil // written with the new table, which replaces this one
	}

	b := nfnl.NewBatch()
	for _, set := range rules.NodeSets {
		same, catchAll, err := t.compareNodeSet(set)
		if err != nil {
			return err
		} else if same {
			continue
		}
		if catchAll { // see FlushSet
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

// packetDrainDelay is longer than a packet needs from one hook of netfilter to the next.
const packetDrainDelay = 50 * time.Millisecond

// deleteTable deletes the table. First it only stops translating new connections: a packet that is translated but no longer
// masqueraded would lead its connection astray for good.
func (t *table) deleteTable() error {
	tables, err := t.kernel.Tables(t.ID)
	if err != nil || !slices.ContainsFunc(tables, func(x nfnl.Table) bool { return x.Name == t.Name }) {
		return err
	}

	chains, err := t.kernel.Chains(t.ID, t.Name)
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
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
