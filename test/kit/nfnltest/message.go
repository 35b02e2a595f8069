//go:build linux

package nfnltest

import (
	"bytes"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// applyMessage applies one message. If the current state does not allow it, the result is the kernel's error number.
func (k *Kernel) applyMessage(m nfnl.Message) unix.Errno {
	name := nfnl.DecodeString(nfnl.Attr(m.Body, 1)) // attribute 1 is the table's name in every kind of message
	switch m.Op {
	case unix.NFT_MSG_NEWTABLE:
		k.addTable(m, name)
		return 0
	case unix.NFT_MSG_DELTABLE:
		return removeAndMarkChanged(k, k.tables[m.Family], name)
	}

	t := k.tables[m.Family][name]
	if t == nil {
		return unix.ENOENT
	}

	switch m.Op {
	case unix.NFT_MSG_NEWCHAIN:
		k.addChain(t, nfnl.DecodeChain(m.Family, m.Body))
		return 0
	case unix.NFT_MSG_DELCHAIN:
		return k.deleteChain(t, nfnl.DecodeString(nfnl.Attr(m.Body, unix.NFTA_CHAIN_NAME)))
	case unix.NFT_MSG_NEWRULE:
		return k.addRule(t, nfnl.DecodeRule(m.Family, m.Body), m.Flags&unix.NLM_F_APPEND != 0)
	case unix.NFT_MSG_DELRULE:
		return k.deleteRules(t, nfnl.DecodeRule(m.Family, m.Body))
	case unix.NFT_MSG_NEWSET:
		return k.addSet(t, nfnl.DecodeSet(m.Family, m.Body))
	case unix.NFT_MSG_NEWSETELEM, unix.NFT_MSG_DELSETELEM:
		s := t.sets[nfnl.DecodeString(nfnl.Attr(m.Body, unix.NFTA_SET_ELEM_LIST_SET))]
		if s == nil {
			return unix.ENOENT
		}
		return k.applyElements(t, s, m)
	}
	panic(fmt.Sprintf("nfnltest: message %d is not known here", m.Op))
}

func (k *Kernel) addTable(m nfnl.Message, name string) {
	if k.tables[m.Family] == nil {
		k.tables[m.Family] = map[string]*table{}
	}
	if k.tables[m.Family][name] == nil {
		t := &table{comment: nfnl.DecodeTable(m.Family, m.Body).Comment, chains: map[string]*chain{}, sets: map[string]*set{}}
		putAndMarkChanged(k, k.tables[m.Family], name, t)
	}
}

func (k *Kernel) addChain(t *table, c nfnl.Chain) {
	if t.chains[c.Name] == nil {
		putAndMarkChanged(k, t.chains, c.Name, &chain{Chain: c})
	}
}

func (k *Kernel) deleteChain(t *table, name string) unix.Errno {
	if c := t.chains[name]; c != nil && (len(c.rules) > 0 || t.isJumpTarget(name)) {
		return unix.EBUSY
	}
	return removeAndMarkChanged(k, t.chains, name)
}

// isJumpTarget reports whether a rule or a map element jumps to a chain.
func (t *table) isJumpTarget(name string) bool {
	for _, c := range t.chains {
		for _, r := range c.rules {
			if slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool { return verdictChain(verdictOf(e)) == name }) {
				return true
			}
		}
	}

	for _, s := range t.sets {
		for _, e := range s.elements {
			if verdictChain(e.Verdict) == name {
				return true
			}
		}
	}
	return false
}

func verdictOf(e nfnl.Expr) (v *nfnl.Verdict) {
	if e.Name == "immediate" {
		_, v = nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
	}
	return v
}

// verdictChain returns the chain to which a verdict leads. It is empty if there is none.
func verdictChain(v *nfnl.Verdict) string {
	if v == nil {
		return ""
	}
	return v.Chain
}

func (k *Kernel) addRule(t *table, r nfnl.Rule, atEnd bool) unix.Errno {
	c := t.chains[r.Chain]
	if c == nil {
		return unix.ENOENT
	}
	if errno := t.checkRule(r); errno != 0 {
		return errno
	}

	k.lastHandle++
	k.commitChangedRuleset = true
	r.Handle = k.lastHandle
	if atEnd {
		c.rules = append(c.rules, r)
	} else {
		c.rules = slices.Insert(c.rules, 0, r)
	}
	return 0
}

// checkRule checks that the sets and chains of a rule exist. Like Linux before 6.5, it also rejects a map lookup that
// has no destination register.
func (t *table) checkRule(r nfnl.Rule) unix.Errno {
	for _, e := range r.Exprs {
		if to := verdictChain(verdictOf(e)); to != "" && t.chains[to] == nil {
			return unix.ENOENT
		}
		if e.Name != "lookup" && e.Name != "dynset" {
			continue
		}
		s := t.sets[nfnl.DecodeString(nfnl.Attr(e.Data, 1))] // attribute 1 is the set's name in both expressions
		if s == nil {
			return unix.ENOENT
		}
		loadsData := nfnl.Attr(e.Data, unix.NFTA_LOOKUP_DREG) != nil
		isMap := s.Flags&nfnl.Map != 0
		if e.Name == "lookup" && loadsData != isMap {
			return unix.EINVAL
		}
	}
	return 0
}

// deleteRules deletes the rule with r's handle, or all rules of the chain if r has none.
func (k *Kernel) deleteRules(t *table, r nfnl.Rule) unix.Errno {
	c := t.chains[r.Chain]
	if c == nil {
		return unix.ENOENT
	}
	before := len(c.rules)
	c.rules = slices.DeleteFunc(c.rules, func(x nfnl.Rule) bool { return r.Handle == 0 || x.Handle == r.Handle })
	if r.Handle != 0 && len(c.rules) == before {
		return unix.ENOENT
	}
	k.commitChangedRuleset = true
	return 0
}

func (k *Kernel) addSet(t *table, s nfnl.Set) unix.Errno {
	if old := t.sets[s.Name]; old != nil {
		if old.Set != s {
			return unix.EEXIST
		}
		return 0
	}
	putAndMarkChanged(k, t.sets, s.Name, &set{Set: s, elements: map[string]nfnl.Element{}})
	return 0
}

// applyElements adds or deletes the elements of a message. A message without a list of elements flushes the set.
func (k *Kernel) applyElements(t *table, s *set, m nfnl.Message) unix.Errno {
	if nfnl.Attr(m.Body, unix.NFTA_SET_ELEM_LIST_ELEMENTS) == nil {
		k.commitChangedRuleset = k.commitChangedRuleset || len(s.elements) > 0
		if _, has := s.catchAll(); has {
			k.flushedCatchAll[s] = true
		}
		clear(s.elements)
		return 0
	}

	added := map[string]bool{}
	for e := range nfnl.DecodeElements(m.Body) {
		e = cloneElement(e)
		s.mustMatchSetType(e, m.Op == unix.NFT_MSG_NEWSETELEM)
		key := elementKey(e)
		added[key] = m.Op == unix.NFT_MSG_NEWSETELEM
		old, exists := s.elements[key]
		switch {
		case m.Op == unix.NFT_MSG_DELSETELEM:
			if errno := removeAndMarkChanged(k, s.elements, key); errno != 0 {
				return errno
			}
		case e.CatchAll && k.flushedCatchAll[s]:
			// Imitate a bug of Linux before 6.5: a catch-all element is lost if the same batch has flushed the old one.
		case exists && !sameData(old, e), !exists && s.overlaps(e):
			return unix.EEXIST
		case verdictChain(e.Verdict) != "" && t.chains[e.Verdict.Chain] == nil:
			return unix.ENOENT
		case !exists:
			putAndMarkChanged(k, s.elements, key, e)
		}
	}

	if !s.intervalsDisjoint(added) {
		return unix.EEXIST
	}
	return 0
}

// overlaps reports whether e overlaps another element in a set of concatenated ranges. This is stricter than the real
// kernel, which accepts a range that encloses another one; no code should rely on that.
func (s *set) overlaps(e nfnl.Element) bool {
	if s.Flags&nfnl.Concatenated == 0 {
		return false
	}

	// Two elements overlap if their ranges intersect in every field.
	for _, other := range s.elements {
		at := uint32(0)
		common := true
		for _, n := range s.FieldLens {
			common = common && bytes.Compare(other.Key[at:at+n], e.KeyEnd[at:at+n]) <= 0 &&
				bytes.Compare(e.Key[at:at+n], other.KeyEnd[at:at+n]) <= 0
			at += n
		}
		if common {
			return true
		}
	}
	return false
}

// intervalsDisjoint reports whether no two intervals of the set overlap. added holds the keys that the current message
// has added. The real kernel refuses most overlaps, but some corrupt the set.
func (s *set) intervalsDisjoint(added map[string]bool) bool {
	if s.Flags&nfnl.Interval == 0 || s.Flags&nfnl.Concatenated != 0 {
		return true
	}

	var bounds []nfnl.Element
	for _, e := range s.elements {
		if !e.CatchAll {
			bounds = append(bounds, e)
		}
	}

	slices.SortFunc(bounds, func(a, b nfnl.Element) int {
		if c := bytes.Compare(a.Key, b.Key); c != 0 || a.IntervalEnd == b.IntervalEnd {
			return c
		}
		if a.IntervalEnd {
			return -1 // an interval may begin where another one ends
		}
		return 1
	})

	// Starts and ends must alternate, and a new end must belong to a start from the same message.
	for i, b := range bounds {
		if b.IntervalEnd != (i%2 == 1) {
			return false
		}
		if b.IntervalEnd && added[elementKey(b)] && !added[elementKey(bounds[i-1])] {
			return false
		}
	}
	return true
}

func elementKey(e nfnl.Element) string {
	return fmt.Sprintf("%x %x %t %t", e.Key, e.KeyEnd, e.CatchAll, e.IntervalEnd)
}

func sameData(a, b nfnl.Element) bool {
	if a.Verdict != nil && b.Verdict != nil {
		return *a.Verdict == *b.Verdict
	}
	return bytes.Equal(a.Data, b.Data)
}

// mustMatchSetType panics if an element's key or data has the wrong form for the set. Data is checked only if add is
// true, because a deletion has none.
func (s *set) mustMatchSetType(e nfnl.Element, add bool) {
	bad := func(why string) { panic(fmt.Sprintf("nfnltest: element %x of set %s: %s", e.Key, s.Name, why)) }
	if !e.CatchAll && len(e.Key) != int(s.KeyLen) {
		bad(fmt.Sprintf("key of %d bytes, not %d", len(e.Key), s.KeyLen))
	}
	if s.Flags&nfnl.Concatenated != 0 && len(e.KeyEnd) != int(s.KeyLen) {
		bad("no ends of its ranges")
	}
	if e.IntervalEnd && s.Flags&nfnl.Interval == 0 {
		bad("interval in a set without the flag")
	}
	if !add || e.IntervalEnd {
		return
	}

	switch {
	case s.Flags&nfnl.Map == 0 && (len(e.Data) > 0 || e.Verdict != nil):
		bad("data in a set")
	case s.Flags&nfnl.Map != 0 && s.DataType == nfnl.TypeVerdict && e.Verdict == nil:
		bad("no verdict")
	case s.Flags&nfnl.Map != 0 && s.DataType != nfnl.TypeVerdict && len(e.Data) != int(s.DataLen):
		bad(fmt.Sprintf("data of %d bytes, not %d", len(e.Data), s.DataLen))
	}
}
