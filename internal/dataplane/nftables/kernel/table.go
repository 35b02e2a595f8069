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
	live
	state   *assign.State
	changes *assign.Batch // to be committed next
	// outdated: the kernel has a table of this name with other rules. The first commit replaces it.
	outdated bool
	// unfinished: the table has no service ranges yet, because it is new and its Services are not all written. Until then
	// it must not drop or refuse connections to other addresses of these ranges: kube-proxy may still serve them.
	unfinished bool
	node       map[rules.SetName][]nfnl.Element // contents of the sets that depend on the node alone
	addrs      []netip.Prefix                   // of the machine; only with NoFib
	clients    clients
	ended      func(nftables.Key) // called for each frontend that was deleted or replaced
	opened     func()             // called when a new table has all Services
}

func newTable(k Kernel, r rules.Table, ended func(nftables.Key), opened func()) *table {
	t := &table{live: live{r, k}, ended: ended, opened: opened}
	t.reset()
	return t
}

// reset forgets everything except which ids are used up.
func (t *table) reset() {
	t.state = assign.NewState(t.Family, t.state)
	t.changes = t.state.NewBatch()
}

// commit sends the changes to the kernel step by step, and updates the state after each step. After an error, the state
// still equals the kernel, unless the error is nfnl.ErrUnknownOutcome. b provides memory.
func (t *table) commit(b *nfnl.Batch) error {
	changes := t.changes
	t.changes = t.state.NewBatch()
	if t.outdated {
		return t.replace(changes)
	}

	for step := range assign.NumSteps {
		o := changes.Operations(step)
		b.Reset()
		t.write(b, o)
		if err := t.kernel.Commit(b); err != nil {
			changes.Rollback()
			return err
		}
		t.committed(changes, step, o)
	}
	return nil
}

// committed updates the state after the kernel has accepted a step.
func (t *table) committed(changes *assign.Batch, step assign.Step, o assign.Operations) {
	changes.MarkCommitted(step, o)
	for e := range o.Del {
		if e.Set == rules.SetService {
			t.ended(e.Key)
		}
	}
}

// replace replaces an outdated table by one with the present rules and all elements, in one transaction.
func (t *table) replace(changes *assign.Batch) error {
	b := nfnl.NewBatch()
	b.DeleteTable(t.ID, t.Name)
	t.Install(b)
	for _, set := range rules.NodeSets {
		b.AddElements(t.ID, t.Name, set, t.node[set]...)
	}

	var steps [assign.NumSteps]assign.Operations
	for step := range assign.NumSteps {
		steps[step] = changes.Operations(step)
		t.write(b, steps[step])
	}

	if err := t.kernel.Commit(b); err != nil {
		changes.Rollback()
		return fmt.Errorf("replace outdated table %s %s: %w", t.ID, t.Name, err)
	}

	t.outdated = false
	t.state.AddStaticElements()
	for step, o := range steps {
		t.committed(changes, assign.Step(step), o)
	}

	t.opened()
	return nil
}

// write encodes operations grouped by set, which takes fewer messages.
func (t *table) write(b *nfnl.Batch, o assign.Operations) {
	enc := rules.Encoder{Family: t.Family}
	for _, set := range rules.ServiceSets {
		if set != rules.SetClass {
			b.DeleteElementsSeq(t.ID, t.Name, set, encoded(o.Del, set, enc.EncodeKey))
		}
	}

	t.DeleteClasses(b, classes(o.Del)...)
	for _, c := range classes(o.Add) {
		t.AddClass(b, c)
	}

	endpoints := t.state.Len(rules.SetEndpoint)
	for _, set := range rules.ServiceSets {
		if set != rules.SetClass {
			b.AddElementsSeq(t.ID, t.Name, set, encoded(o.Add, set, func(e rules.Element) nfnl.Element {
				n := enc.Encode(e)
				if set == rules.SetEndpoint {
					n.HasCounter = endpoints < countedEndpoints
					endpoints++
				}
				return n
			}))
		}
	}
}

// encoded yields the elements of one set. Each is valid only until the next one.
func encoded(all iter.Seq[*rules.Element], set rules.SetName, encode func(rules.Element) nfnl.Element,
) iter.Seq[nfnl.Element] {
	return func(yield func(nfnl.Element) bool) {
		for e := range all {
			if e.Set == set && !yield(encode(*e)) {
				return
			}
		}
	}
}

func classes(all iter.Seq[*rules.Element]) (out []rules.Class) {
	for e := range all {
		if e.Set == rules.SetClass {
			out = append(out, e.Class)
		}
	}
	return out
}

// setNode writes the sets that depend on the node alone, in one transaction. It skips sets that are already right.
func (t *table) setNode(p nftables.NodePlan, serviceCIDRs []netip.Prefix) error {
	if t.unfinished {
		serviceCIDRs = nil
	}
	if t.NoFib {
		p = p.WithAddrs(t.addrs)
	}

	t.node = t.NodeElements(p, serviceCIDRs)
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
		b.AddElements(t.ID, t.Name, set, t.node[set]...)
	}

	if err := t.kernel.Commit(b); err != nil {
		return fmt.Errorf("write the node's own addresses to table %s %s: %w", t.ID, t.Name, err)
	}
	return nil
}

// transit is longer than a packet needs from one hook of netfilter to the next.
const transit = 50 * time.Millisecond

// remove deletes the table. First it only stops translating new connections: a packet that is translated but no longer
// masqueraded would lead its connection astray for good.
func (t *table) remove() error {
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

	time.Sleep(transit)
	b.Reset()
	b.DeleteTable(t.ID, t.Name)
	return t.kernel.Commit(b)
}
