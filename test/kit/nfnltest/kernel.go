//go:build linux

// Package nfnltest is an nf_tables kernel in memory, for tests. It applies the atomic batches of package nfnl, lists
// its objects like the real kernel, and runs packets through its rules.
//
// If a batch is malformed (wrong lengths or types, missing chains), the package panics, because no such batch may ever
// be built. If a batch does not fit the current state, it returns the kernel's error numbers. NextFault injects errors.
// The package implements only the parts of nf_tables that minato uses, and elements never expire.
package nfnltest

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// Kernel is the nf_tables ruleset of one namespace. It is safe for concurrent use.
type Kernel struct {
	// NextFault returns the fault to inject into the next commit. It may be nil.
	NextFault func() Fault
	// OnCommit is called after every applied batch, while the kernel is unlocked.
	OnCommit func()

	mu                   sync.Mutex
	tables               map[nfnl.Family]map[string]*table
	lastHandle           uint64
	generation           uint32
	commitChangedRuleset bool
	flushedCatchAll      map[*set]bool // sets whose catch-all element the current commit has flushed
}

// Fault is an injected error of a commit.
type Fault int

// The faults.
const (
	FaultNone         Fault = iota
	FaultRefused            // not applied, error ENOMEM
	FaultResponseLost       // applied, but the response is lost
	FaultRequestLost        // not applied, and the response is lost
)

type table struct {
	comment string
	chains  map[string]*chain
	sets    map[string]*set
}

type chain struct {
	nfnl.Chain
	rules []nfnl.Rule
}

type set struct {
	nfnl.Set
	elements map[string]nfnl.Element // by elementKey; an interval is two elements, its start and its end
}

// New makes an empty Kernel.
func New() *Kernel {
	return &Kernel{tables: map[nfnl.Family]map[string]*table{}, generation: 1}
}

// Close does nothing: as in the real kernel, the tables outlive the socket.
func (k *Kernel) Close() error { return nil }

// Commit applies a batch.
func (k *Kernel) Commit(b *nfnl.Batch) error {
	if b.Err() != nil || b.Len() == 0 {
		return b.Err()
	}

	fault := FaultNone
	if k.NextFault != nil {
		fault = k.NextFault()
	}

	err := k.applyBatch(b, fault)
	if err == nil && k.OnCommit != nil {
		k.OnCommit()
	}
	if err == nil && fault == FaultResponseLost {
		return nfnl.ErrUnknownOutcome
	}
	return err
}

// applyBatch applies all messages of a batch, or none: after an error it restores a copy of the old tables.
func (k *Kernel) applyBatch(b *nfnl.Batch, fault Fault) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	switch fault {
	case FaultRefused:
		return &nfnl.Error{Errno: unix.ENOMEM, MessageIndex: -1, Message: "fault on purpose"}
	case FaultRequestLost:
		return nfnl.ErrUnknownOutcome
	}

	if e := b.ExpectedGeneration(); e != 0 && e != k.generation {
		return &nfnl.Error{Errno: nfnl.ErrGenerationMismatch, MessageIndex: -1, Message: "commit"}
	}

	before := k.copyTables()
	k.commitChangedRuleset = false
	k.flushedCatchAll = map[*set]bool{}
	i := 0
	for m := range b.Messages() {
		if errno := k.applyMessage(m); errno != 0 {
			k.tables = before
			return &nfnl.Error{Errno: errno, MessageIndex: i, Message: fmt.Sprintf("operation %d", m.Op)}
		}
		i++
	}

	if k.commitChangedRuleset {
		k.generation++
	}
	return nil
}

// copyTables copies everything that a commit can change.
func (k *Kernel) copyTables() map[nfnl.Family]map[string]*table {
	all := map[nfnl.Family]map[string]*table{}
	for f, tables := range k.tables {
		all[f] = map[string]*table{}
		for name, t := range tables {
			n := &table{comment: t.comment, chains: map[string]*chain{}, sets: map[string]*set{}}
			for name, c := range t.chains {
				n.chains[name] = &chain{c.Chain, slices.Clone(c.rules)}
			}
			for name, s := range t.sets {
				n.sets[name] = &set{s.Set, maps.Clone(s.elements)}
			}
			all[f][name] = n
		}
	}
	return all
}

func putAndMarkChanged[K comparable, V any](k *Kernel, m map[K]V, key K, v V) {
	m[key] = v
	k.commitChangedRuleset = true
}

// removeAndMarkChanged deletes m[key], and records the change. It returns ENOENT if there is no such key.
func removeAndMarkChanged[K comparable, V any](k *Kernel, m map[K]V, key K) unix.Errno {
	if _, ok := m[key]; !ok {
		return unix.ENOENT
	}
	delete(m, key)
	k.commitChangedRuleset = true
	return 0
}

// Generation returns the version of the ruleset. It starts at 1 and grows with every commit that changes something.
func (k *Kernel) Generation() (uint32, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.generation, nil
}

// Tables lists tables as nfnl.Conn does. The following methods also correspond to those of nfnl.Conn.
func (k *Kernel) Tables(f nfnl.Family) (out []nfnl.Table, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for n, t := range sortedByKey(k.tables[f]) {
		out = append(out, nfnl.Table{Family: f, Name: n, Comment: t.comment})
	}
	return out, nil
}

// Chains lists the chains of a table.
func (k *Kernel) Chains(f nfnl.Family, name string) (out []nfnl.Chain, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range sortedByKey(k.tableOrEmpty(f, name).chains) {
		out = append(out, c.Chain)
	}
	return out, nil
}

// Rules lists the rules of one chain, or of all chains.
func (k *Kernel) Rules(f nfnl.Family, name, only string) (out []nfnl.Rule, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for n, c := range sortedByKey(k.tableOrEmpty(f, name).chains) {
		for _, r := range c.rules {
			if only == "" || only == n {
				out = append(out, r)
			}
		}
	}
	return out, nil
}

// Sets lists the sets of a table.
func (k *Kernel) Sets(f nfnl.Family, name string) (out []nfnl.Set, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range sortedByKey(k.tableOrEmpty(f, name).sets) {
		out = append(out, s.Set)
	}
	return out, nil
}

// Elements lists the elements of a set, sorted by key.
func (k *Kernel) Elements(f nfnl.Family, name, setName string, restart func(), yield func(nfnl.Element)) error {
	k.mu.Lock()
	s := k.tableOrEmpty(f, name).sets[setName]
	var es []nfnl.Element
	if s != nil {
		for _, e := range sortedByKey(s.elements) {
			es = append(es, e)
		}
	}

	k.mu.Unlock()
	if s == nil {
		return fmt.Errorf("list %s %s: %w", name, setName, unix.ENOENT)
	}

	restart()
	for _, e := range es {
		yield(e)
	}
	return nil
}

// Element looks up one element by its key.
func (k *Kernel) Element(f nfnl.Family, name, setName string, key []byte) (e nfnl.Element, ok bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.tableOrEmpty(f, name).sets[setName]; s != nil {
		e, ok = s.elements[elementKey(nfnl.Element{Key: key})]
	}
	return e, ok, nil
}

// Count returns the number of a set's elements.
func (k *Kernel) Count(f nfnl.Family, name, setName string) (n int, ok bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if s := k.tableOrEmpty(f, name).sets[setName]; s != nil {
		return len(s.elements), true, nil
	}
	return 0, false, nil
}

// tableOrEmpty returns a table, or an empty one if it does not exist.
func (k *Kernel) tableOrEmpty(f nfnl.Family, name string) *table {
	if t := k.tables[f][name]; t != nil {
		return t
	}
	return &table{}
}

// sortedByKey iterates over a map in the order of its keys.
func sortedByKey[K cmp.Ordered, V any](m map[K]V) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, k := range slices.Sorted(maps.Keys(m)) {
			if !yield(k, m[k]) {
				return
			}
		}
	}
}

// Dump prints the chains, the comments of rules, and the elements, all sorted. Two kernels with the same behaviour have
// the same output.
func (k *Kernel) Dump() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var b strings.Builder
	for f, tables := range sortedByKey(k.tables) {
		for n, t := range sortedByKey(tables) {
			fmt.Fprintf(&b, "table %s %s %q\n", f, n, t.comment)
			t.dump(&b)
		}
	}
	return b.String()
}

func (t *table) dump(b *strings.Builder) {
	for n, s := range sortedByKey(t.sets) {
		fmt.Fprintf(b, " set %s\n", n)
		for _, e := range sortedByKey(s.elements) {
			fmt.Fprintf(b, "  %x%x: %x", e.Key, e.KeyEnd, e.Data)
			if e.Verdict != nil {
				b.WriteString(e.Verdict.Chain)
			}
			b.WriteByte('\n')
		}
	}

	for n, c := range sortedByKey(t.chains) {
		fmt.Fprintf(b, " chain %s %s\n", n, c.Type)
		for _, r := range c.rules {
			fmt.Fprintf(b, "  %s\n", r.Comment)
		}
	}
}

func cloneElement(e nfnl.Element) nfnl.Element {
	e.Key = bytes.Clone(e.Key)
	e.KeyEnd = bytes.Clone(e.KeyEnd)
	e.Data = bytes.Clone(e.Data)
	return e
}
