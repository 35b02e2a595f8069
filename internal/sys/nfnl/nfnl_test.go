//go:build linux

package nfnl_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
	"minato/test/kit/testenv"
)

// nftables is the common interface of the real kernel and the one in memory.
type nftables interface {
	Commit(*nfnl.Batch) error
	Generation() (uint32, error)
	Tables(nfnl.Family) ([]nfnl.Table, error)
	Chains(f nfnl.Family, table string) ([]nfnl.Chain, error)
	Rules(f nfnl.Family, table, chain string) ([]nfnl.Rule, error)
	Sets(f nfnl.Family, table string) ([]nfnl.Set, error)
	Elements(f nfnl.Family, table, set string, restart func(), yield func(nfnl.Element)) error
	Element(f nfnl.Family, table, set string, key []byte) (e nfnl.Element, ok bool, err error)
	Count(f nfnl.Family, table, set string) (n int, ok bool, err error)
}

// both runs a test with the real kernel and with the one in memory, which must behave alike.
func both(t *testing.T, test func(t *testing.T, c nftables)) {
	t.Run("kernel", func(t *testing.T) { test(t, open(t)) })
	t.Run("memory", func(t *testing.T) { test(t, nfnltest.New()) })
}

// open makes an empty namespace for the test and opens a connection to it.
func open(t *testing.T) *nfnl.Conn {
	t.Helper()
	testenv.RequirePrivileges(t)
	path := filepath.Join(t.TempDir(), "netns")
	if err := netns.Create(path); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := netns.Delete(path); err != nil {
			t.Error(err)
		}
	})
	c, err := nfnl.Open(netns.FromPath(path))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

const table = "t"

// commit builds and commits a batch.
func commit(t *testing.T, c nftables, build func(b *nfnl.Batch)) error {
	t.Helper()
	b := nfnl.NewBatch()
	build(b)
	return c.Commit(b)
}

func mustCommit(t *testing.T, c nftables, build func(b *nfnl.Batch)) {
	t.Helper()
	if err := commit(t, c, build); err != nil {
		t.Fatal(err)
	}
}

func numbers(t *testing.T, c nftables) nfnl.Set {
	t.Helper()
	s := nfnl.Set{Family: nfnl.IPv4, Table: table, Name: "numbers", Flags: nfnl.Map,
		KeyType: nfnl.TypeMark, KeyLen: 4, DataType: nfnl.TypeMark, DataLen: 4}
	mustCommit(t, c, func(b *nfnl.Batch) {
		b.AddTable(nfnl.Table{Family: nfnl.IPv4, Name: table, Comment: "stamp 1"})
		b.AddSet(s)
	})
	return s
}

func dump(t *testing.T, c nftables, set string) map[string]string {
	t.Helper()
	var got map[string]string
	err := c.Elements(nfnl.IPv4, table, set, func() { got = map[string]string{} }, func(e nfnl.Element) {
		got[fmt.Sprintf("%x", e.Key)] = fmt.Sprintf("%x", e.Data)
	})
	if err != nil {
		t.Fatal(err)
	}
	return got
}

func TestWhatIsCommittedIsInTheDump(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		set := numbers(t, c)
		chain := nfnl.Chain{Family: nfnl.IPv4, Table: table, Name: "pre", Type: "nat", Hook: nfnl.Prerouting,
			Priority: nfnl.PriorityDNAT}
		rule := nfnl.Rule{Family: nfnl.IPv4, Table: table, Chain: "pre", Comment: "a comment", Exprs: []nfnl.Expr{
			nfnl.Meta(nfnl.MetaIIFName, nfnl.R(0)),
			nfnl.Cmp(nfnl.Equal, nfnl.R(0), nfnl.InterfaceName("eth0")),
			nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept}),
		}}
		mustCommit(t, c, func(b *nfnl.Batch) { b.AddChain(chain); b.AddRule(rule) })

		tables, err := c.Tables(nfnl.IPv4)
		if diff := cmp.Diff([]nfnl.Table{{Family: nfnl.IPv4, Name: table, Comment: "stamp 1"}}, tables); err != nil ||
			diff != "" {
			t.Errorf("tables: %v\n%s", err, diff)
		}
		chains, err := c.Chains(nfnl.IPv4, table)
		if diff := cmp.Diff([]nfnl.Chain{chain}, chains); err != nil || diff != "" {
			t.Errorf("chains: %v\n%s", err, diff)
		}
		sets, err := c.Sets(nfnl.IPv4, table)
		if diff := cmp.Diff([]nfnl.Set{set}, sets); err != nil || diff != "" {
			t.Errorf("sets: %v\n%s", err, diff)
		}
		rules, err := c.Rules(nfnl.IPv4, table, "pre")
		if err != nil || len(rules) != 1 {
			t.Fatalf("rules: %v %v", rules, err)
		}
		rule.Handle = rules[0].Handle
		// the kernel encodes registers and nesting differently, so compare steps by name only
		names := cmp.Transformer("name", func(e nfnl.Expr) string { return e.Name })
		if diff := cmp.Diff(rule, rules[0], names); diff != "" {
			t.Errorf("rules:\n%s", diff)
		}
	})
}

func TestElementsAreCountedWithoutAList(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		if n, ok, err := c.Count(nfnl.IPv4, table, "numbers"); n != 0 || ok || err != nil {
			t.Errorf("of a set that is not there: %d, %t, %v", n, ok, err)
		}
		numbers(t, c)
		if _, ok, _ := c.Count(nfnl.IPv4, table, "numbers"); !ok {
			t.Skip("this kernel does not count elements")
		}
		element := func(i uint32) nfnl.Element {
			return nfnl.Element{Key: nfnl.NativeU32(i), Data: nfnl.NativeU32(i)}
		}
		for i := range uint32(3) {
			mustCommit(t, c, func(b *nfnl.Batch) { b.AddElements(nfnl.IPv4, table, "numbers", element(i)) })
			if n, ok, err := c.Count(nfnl.IPv4, table, "numbers"); n != int(i)+1 || !ok || err != nil {
				t.Errorf("after %d: %d, %t, %v", i+1, n, ok, err)
			}
		}
		mustCommit(t, c, func(b *nfnl.Batch) { b.DeleteElements(nfnl.IPv4, table, "numbers", element(1)) })
		if n, _, err := c.Count(nfnl.IPv4, table, "numbers"); n != 2 || err != nil {
			t.Errorf("after one was deleted: %d, %v", n, err)
		}
	})
}

func TestInsertedRuleComesFirstAndIsDeletedByHandle(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		rule := func(comment string) nfnl.Rule {
			return nfnl.Rule{Family: nfnl.IPv4, Table: table, Chain: "c", Comment: comment, Exprs: []nfnl.Expr{nfnl.Counter()}}
		}
		comments := func() (out []string) {
			rules, err := c.Rules(nfnl.IPv4, table, "c")
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range rules {
				out = append(out, r.Comment)
			}
			return out
		}
		mustCommit(t, c, func(b *nfnl.Batch) {
			b.AddChain(nfnl.Chain{Family: nfnl.IPv4, Table: table, Name: "c"})
			b.AddRule(rule("appended"))
			b.InsertRule(rule("inserted"))
		})
		if diff := cmp.Diff([]string{"inserted", "appended"}, comments()); diff != "" {
			t.Fatal(diff)
		}
		rules, _ := c.Rules(nfnl.IPv4, table, "c")
		mustCommit(t, c, func(b *nfnl.Batch) { b.DeleteRule(rules[0]) })
		if diff := cmp.Diff([]string{"appended"}, comments()); diff != "" {
			t.Fatal(diff)
		}
	})
}

func TestManyElementsAreSplitIntoMessages(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		const n = 20000
		b := nfnl.NewBatch()
		es := make([]nfnl.Element, n)
		for i := range es {
			es[i] = nfnl.Element{Key: nfnl.NativeU32(uint32(i)), Data: nfnl.NativeU32(uint32(2 * i))}
		}
		b.AddElements(nfnl.IPv4, table, "numbers", es...)
		if b.Len() < 2 {
			t.Errorf("%d messages for %d elements", b.Len(), n)
		}
		if err := c.Commit(b); err != nil {
			t.Fatal(err)
		}
		got := dump(t, c, "numbers")
		if len(got) != n || got[fmt.Sprintf("%x", nfnl.NativeU32(77))] != fmt.Sprintf("%x", nfnl.NativeU32(154)) {
			t.Errorf("%d elements, 77 is %s", len(got), got[fmt.Sprintf("%x", nfnl.NativeU32(77))])
		}
	})
}

// A set's hash table may grow some time after the commit, which changes the order of elements during a dump.
func TestDumpOfAGrowingSetIsWhole(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		const step, steps = 1000, 40
		for i := range steps {
			mustCommit(t, c, func(b *nfnl.Batch) {
				es := make([]nfnl.Element, step)
				for j := range es {
					es[j] = nfnl.Element{Key: nfnl.NativeU32(uint32(i*step + j)), Data: nfnl.NativeU32(1)}
				}
				b.AddElements(nfnl.IPv4, table, "numbers", es...)
			})
			if got := len(dump(t, c, "numbers")); got != (i+1)*step {
				t.Fatalf("%d elements of %d", got, (i+1)*step)
			}
		}
	})
}

func TestRefusalNamesTheMessageAndUndoesTheBatch(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		err := commit(t, c, func(b *nfnl.Batch) {
			b.AddElements(nfnl.IPv4, table, "numbers", nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(1)})
			b.DeleteElements(nfnl.IPv4, table, "numbers", nfnl.Element{Key: nfnl.NativeU32(99)})
			b.AddElements(nfnl.IPv4, table, "nowhere", nfnl.Element{Key: nfnl.NativeU32(1)})
		})
		var refusal *nfnl.Error
		if !errors.As(err, &refusal) || !errors.Is(err, unix.ENOENT) {
			t.Fatalf("got %v", err)
		}
		if _, real := c.(*nfnl.Conn); real &&
			(refusal.MessageIndex != 1 || refusal.Message != "delete elements of ip t numbers" || refusal.OtherFailures != 1) {
			t.Errorf("got %+v", refusal)
		}
		if got := dump(t, c, "numbers"); len(got) != 0 {
			t.Errorf("left in the set: %v", got)
		}
	})
}

func TestElementWithOtherDataIsRefusedUnlessDeletedBefore(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		put := func(v uint32) nfnl.Element { return nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(v)} }
		mustCommit(t, c, func(b *nfnl.Batch) { b.AddElements(nfnl.IPv4, table, "numbers", put(1)) })
		mustCommit(t, c, func(b *nfnl.Batch) { b.AddElements(nfnl.IPv4, table, "numbers", put(1)) })
		if err := commit(t, c, func(b *nfnl.Batch) { b.AddElements(nfnl.IPv4, table, "numbers", put(2)) }); !errors.Is(err,
			unix.EEXIST) {
			t.Errorf("got %v, want EEXIST", err)
		}
		mustCommit(t, c, func(b *nfnl.Batch) {
			b.DeleteElements(nfnl.IPv4, table, "numbers", put(2))
			b.AddElements(nfnl.IPv4, table, "numbers", put(2))
		})
	})
}

func TestElementWithACounterIsToldApart(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		mustCommit(t, c, func(b *nfnl.Batch) {
			b.AddElements(nfnl.IPv4, table, "numbers",
				nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(10), HasCounter: true},
				nfnl.Element{Key: nfnl.NativeU32(2), Data: nfnl.NativeU32(20)})
		})
		for key, want := range map[uint32]bool{1: true, 2: false} {
			e, ok, err := c.Element(nfnl.IPv4, table, "numbers", nfnl.NativeU32(key))
			if err != nil || !ok || e.HasCounter != want || e.Packets != 0 {
				t.Errorf("%d: %+v, %t, %v", key, e, ok, err)
			}
		}
	})
}

func TestElementKeepsItsComment(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		mustCommit(t, c, func(b *nfnl.Batch) {
			b.AddElements(nfnl.IPv4, table, "numbers",
				nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(1), Comment: "one"})
		})
		var got string
		err := c.Elements(nfnl.IPv4, table, "numbers", func() {}, func(e nfnl.Element) { got = e.Comment })
		if err != nil || got != "one" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestMistakesWhileBuildingComeOutAtCommit(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		err := commit(t, c, func(b *nfnl.Batch) {
			b.AddTable(nfnl.Table{Family: nfnl.IPv4, Name: ""})
			b.AddTable(nfnl.Table{Family: nfnl.IPv4, Name: "fine"})
		})
		if err == nil || !strings.Contains(err.Error(), "bad name") {
			t.Errorf("got %v", err)
		}
		if tables, _ := c.Tables(nfnl.IPv4); len(tables) != 0 {
			t.Errorf("committed all the same: %v", tables)
		}
	})
}

func TestRefusedCommitOfTheWholeBatchIsAnswered(t *testing.T) {
	c := open(t)
	numbers(t, c)
	loop := func(b *nfnl.Batch) { // only the whole commit is refused, not a message
		for _, n := range []string{"a", "b"} {
			b.AddChain(nfnl.Chain{Family: nfnl.IPv4, Table: table, Name: n})
		}
		for _, n := range [][2]string{{"a", "b"}, {"b", "a"}} {
			b.AddRule(nfnl.Rule{Family: nfnl.IPv4, Table: table, Chain: n[0], Exprs: []nfnl.Expr{
				nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Jump, Chain: n[1]})}})
		}
		b.AddChain(nfnl.Chain{Family: nfnl.IPv4, Table: table, Name: "base", Type: "filter", Hook: nfnl.Forward})
		b.AddRule(nfnl.Rule{Family: nfnl.IPv4, Table: table, Chain: "base", Exprs: []nfnl.Expr{
			nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Jump, Chain: "a"})}})
	}
	if err := commit(t, c, loop); err == nil || errors.Is(err, nfnl.ErrUnknownOutcome) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestGenerationGrowsByOneWithEachChange(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		generation := func() uint32 {
			t.Helper()
			g, err := c.Generation()
			if err != nil {
				t.Fatal(err)
			}
			return g
		}
		element := func(b *nfnl.Batch) {
			b.AddElements(nfnl.IPv4, table, "numbers", nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(1)})
		}
		before := generation()
		mustCommit(t, c, element)
		if g := generation(); g != before+1 {
			t.Errorf("after a change: %d, was %d", g, before)
		}
		mustCommit(t, c, element)
		if g := generation(); g != before+1 {
			t.Errorf("after a batch that changed nothing: %d, was %d", g, before+1)
		}
	})
}

func TestDumpOfWhatIsNotThereIsNotFound(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		err := c.Elements(nfnl.IPv4, "none", "none", func() {}, func(nfnl.Element) {})
		if !errors.Is(err, unix.ENOENT) {
			t.Errorf("got %v", err)
		}
	})
}

func TestABatchForAnotherGenerationIsRefused(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		g, err := c.Generation()
		if err != nil {
			t.Fatal(err)
		}
		b := nfnl.NewBatch()
		b.AddElements(nfnl.IPv4, table, "numbers", nfnl.Element{Key: nfnl.NativeU32(1), Data: nfnl.NativeU32(1)})
		b.ExpectGeneration(g - 1)
		var refusal *nfnl.Error
		if err := c.Commit(b); !errors.Is(err, nfnl.ErrGenerationMismatch) || !errors.As(err, &refusal) {
			t.Errorf("got %v, want a refusal for the generation", err)
		}
		for _, expect := range []uint32{g, 0} {
			b.ExpectGeneration(expect)
			if err := c.Commit(b); err != nil {
				t.Errorf("expecting %d at %d: %v", expect, g, err)
			}
		}
	})
}

func TestOneElementIsLookedUpByItsKey(t *testing.T) {
	both(t, func(t *testing.T, c nftables) {
		numbers(t, c)
		mustCommit(t, c, func(b *nfnl.Batch) {
			b.AddElements(nfnl.IPv4, table, "numbers",
				nfnl.Element{Key: []byte{1, 0, 0, 0}, Data: []byte{2, 0, 0, 0}, Comment: "one"})
		})
		if e, ok, err := c.Element(nfnl.IPv4, table, "numbers", []byte{1, 0, 0, 0}); err != nil || !ok || e.Data[0] != 2 ||
			e.Comment != "one" {
			t.Errorf("got %+v, %t, %v", e, ok, err)
		}
		for _, missing := range []struct{ set, key string }{{"numbers", "\x09\x00\x00\x00"},
			{"no such set", "\x01\x00\x00\x00"}} {
			if e, ok, err := c.Element(nfnl.IPv4, table, missing.set, []byte(missing.key)); err != nil || ok {
				t.Errorf("%q: got %+v, %t, %v", missing, e, ok, err)
			}
		}
	})
}

// intervalSet is a set of address intervals between 10.0.0.0 and 10.0.0.15. elements encodes one interval.
type intervalSet struct {
	set      nfnl.Set
	elements func(first, last byte) []nfnl.Element
}

var intervalSets = []intervalSet{
	{nfnl.Set{Family: nfnl.IPv4, Table: table, Name: "ranges", Flags: nfnl.Interval, KeyType: nfnl.TypeAddr4, KeyLen: 4},
		func(first, last byte) []nfnl.Element {
			return []nfnl.Element{{Key: []byte{10, 0, 0, first}}, {Key: []byte{10, 0, 0, last + 1}, IntervalEnd: true}}
		}},
	{nfnl.Set{Family: nfnl.IPv4, Table: table, Name: "concatenated", Flags: nfnl.Interval | nfnl.Concatenated,
		KeyType: nfnl.Concat(nfnl.TypeMark, nfnl.TypeAddr4), KeyLen: 8, FieldLens: [4]uint32{4, 4}},
		func(first, last byte) []nfnl.Element {
			return []nfnl.Element{{Key: []byte{1, 0, 0, 0, 10, 0, 0, first}, KeyEnd: []byte{1, 0, 0, 0, 10, 0, 0, last}}}
		}},
}

// TestMemoryRefusesTheIntervalsThatTheKernelRefuses adds the same random intervals to both kernels. The one in memory
// may refuse more. If it accepts a batch, the real kernel must too, and both must contain the same elements afterwards.
func TestMemoryRefusesTheIntervalsThatTheKernelRefuses(t *testing.T) {
	real, memory := open(t), nftables(nfnltest.New())
	for _, s := range intervalSets {
		for _, c := range []nftables{real, memory} {
			mustCommit(t, c, func(b *nfnl.Batch) {
				b.AddTable(nfnl.Table{Family: nfnl.IPv4, Name: table})
				b.AddSet(s.set)
			})
		}
		accepted, refused := 0, 0
		rapid.Check(t, func(t *rapid.T) {
			b := nfnl.NewBatch()
			b.FlushSet(nfnl.IPv4, table, s.set.Name)
			if err := errors.Join(real.Commit(b), memory.Commit(b)); err != nil {
				t.Fatal(err)
			}
			var held [][2]byte
			for range rapid.IntRange(1, 8).Draw(t, "batches") {
				b.Reset()
				var next [][2]byte
				for _, interval := range held {
					if rapid.Bool().Draw(t, "delete") {
						b.DeleteElements(nfnl.IPv4, table, s.set.Name, s.elements(interval[0], interval[1])...)
					} else {
						next = append(next, interval)
					}
				}
				first := rapid.ByteRange(0, 15).Draw(t, "first")
				last := rapid.ByteRange(first, 15).Draw(t, "last")
				b.AddElements(nfnl.IPv4, table, s.set.Name, s.elements(first, last)...)
				if err := memory.Commit(b); err != nil {
					refused++
					continue
				}
				accepted++
				if err := real.Commit(b); err != nil {
					t.Fatalf("%s: the kernel refuses %d-%d beside %v: %v", s.set.Name, first, last, held, err)
				}
				if added := [2]byte{first, last}; !slices.Contains(next, added) {
					next = append(next, added)
				}
				held = next
			}
			if diff := cmp.Diff(intervals(t, memory, s.set.Name), intervals(t, real, s.set.Name)); diff != "" {
				t.Fatal(diff)
			}
		})
		if accepted == 0 || refused == 0 {
			t.Errorf("%s: %d batches were accepted and %d refused; want some of both", s.set.Name, accepted, refused)
		}
	}
}

func intervals(t *rapid.T, c nftables, set string) (all []string) {
	err := c.Elements(nfnl.IPv4, table, set, func() { all = nil }, func(e nfnl.Element) {
		all = append(all, fmt.Sprintf("%x-%x %t", e.Key, e.KeyEnd, e.IntervalEnd))
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(all)
	return all
}
