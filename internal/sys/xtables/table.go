//go:build linux

package xtables

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// Table is a table of iptables-legacy. Rules that are not changed are written back as they were read.
type Table struct {
	Name   string
	IPv6   bool
	Chains []*Chain // the built-in ones first

	entryCount int // the number of entries when the table was read
}

// Chain is a chain of a Table.
type Chain struct {
	Name  string
	Rules []Rule

	hookNumber int  // the index in builtinChains plus 1; 0 for a user-defined chain
	lastRule   Rule // the policy, or the return to the calling chain
}

// builtinChains has the names of the built-in chains, in the order of their hooks.
var builtinChains = [...]string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"}

// Rule is a rule of a Chain.
type Rule struct {
	JumpTarget string // the chain to which the rule leads; empty if it has another target

	entry            []byte // struct ipt_entry, with matches and target
	originalPosition int    // position in the table that was read, starting at 1; 0 for a new rule
}

// Constants of the kernel's binary format for rules.
const (
	extensionHeaderSize = 32 // size of the header of a match or a target: its size, name and revision
	errorTarget         = "ERROR"
	verdictDrop         = -1
	verdictAccept       = -2
	verdictReturn       = -5 // XT_RETURN
)

// entryLayout describes the kernel's struct ipt_entry or ip6t_entry: where its fields proto and target_offset are, and
// how long it is without matches. The field next_offset directly follows target_offset.
type entryLayout struct{ protocolOffset, targetFieldOffset, fixedSize int }

func (t *Table) entryLayout() entryLayout {
	if t.IPv6 {
		return entryLayout{128, 140, 168}
	}
	return entryLayout{80, 88, 112}
}

// Chain finds a chain by its name; nil if there is none.
func (t *Table) Chain(name string) *Chain {
	if i := slices.IndexFunc(t.Chains, func(c *Chain) bool { return c.Name == name }); i >= 0 {
		return t.Chains[i]
	}
	return nil
}

// AddChain returns the chain with a name, and creates it if it is missing.
func (t *Table) AddChain(name string) *Chain {
	if c := t.Chain(name); c != nil {
		return c
	}
	c := &Chain{Name: name, lastRule: t.newRule(0, nil, "", encodeVerdict(verdictReturn))}
	t.Chains = append(t.Chains, c)
	return c
}

// HasDropPolicy reports whether the policy of a chain is DROP.
func (t *Table) HasDropPolicy(c *Chain) bool {
	v, _ := t.ruleVerdict(c.lastRule)
	return v == verdictDrop
}

// AcceptRule returns a rule that accepts the packets that have the given protocol and match m. Protocol 0 means any.
func (t *Table) AcceptRule(protocol uint8, m Match) Rule {
	return t.newRule(protocol, &m, "", encodeVerdict(verdictAccept))
}

// JumpRule returns a rule that sends all packets through a chain.
func (t *Table) JumpRule(chain string) Rule {
	r := t.newRule(0, nil, "", encodeVerdict(0))
	r.JumpTarget = chain
	return r
}

// RuleHasMatch reports whether r contains the match m. The matches lie between the entry's fixed part and its target.
func (t *Table) RuleHasMatch(r Rule, m Match) bool {
	l := t.entryLayout()
	return bytes.Contains(r.entry[l.fixedSize:byteOrder.Uint16(r.entry[l.targetFieldOffset:])], m.appendTo(nil))
}

func encodeVerdict(v int32) []byte { return byteOrder.AppendUint32(nil, uint32(v)) }

// appendTo appends the binary form of the match to b. Targets have the same form, so it encodes those too.
func (m Match) appendTo(b []byte) []byte {
	x := make([]byte, extensionHeaderSize+(len(m.Info)+7)&^7) // Info is padded to a multiple of 8 bytes
	byteOrder.PutUint16(x, uint16(len(x)))
	copy(x[2:], m.Name)
	x[extensionHeaderSize-1] = m.Revision
	copy(x[extensionHeaderSize:], m.Info)
	return append(b, x...)
}

// newRule encodes an ipt_entry: the fixed part, an optional match, and a target with its info. An empty target name
// means the standard target, whose info is a verdict.
func (t *Table) newRule(protocol uint8, m *Match, target string, info []byte) Rule {
	l := t.entryLayout()
	e := make([]byte, l.fixedSize)
	byteOrder.PutUint16(e[l.protocolOffset:], uint16(protocol))
	if t.IPv6 && protocol != 0 {
		e[l.protocolOffset+3] = 1 // IP6T_F_PROTO
	}
	if m != nil {
		e = m.appendTo(e)
	}
	byteOrder.PutUint16(e[l.targetFieldOffset:], uint16(len(e))) // target_offset
	e = Match{Name: target, Info: info}.appendTo(e)
	byteOrder.PutUint16(e[l.targetFieldOffset+2:], uint16(len(e))) // next_offset
	return Rule{entry: e}
}

// chainHeader returns the entry that starts a user-defined chain. The entry that ends a table has the same form, with
// the name "ERROR".
func (t *Table) chainHeader(name string) Rule {
	info := make([]byte, 30)
	copy(info, name)
	return t.newRule(0, nil, errorTarget, info)
}

func cString(b []byte) string {
	before, _, _ := bytes.Cut(b, []byte{0})
	return string(before)
}

func (t *Table) ruleTarget(r Rule) (name string, info []byte) {
	x := r.entry[byteOrder.Uint16(r.entry[t.entryLayout().targetFieldOffset:]):]
	return cString(x[2 : extensionHeaderSize-1]), x[extensionHeaderSize:]
}

// ruleVerdict returns the verdict of a rule with the standard target. A value of 0 or more is the offset to jump to.
func (t *Table) ruleVerdict(r Rule) (v int32, standard bool) {
	if name, info := t.ruleTarget(r); name == "" {
		return int32(byteOrder.Uint32(info)), true
	}
	return 0, false
}

// tableLayout holds the size of a table, and the offsets of its built-in chains.
type tableLayout struct {
	ValidHooks                 uint32
	EntryCount                 uint32
	Size                       uint32
	ChainStarts, PolicyOffsets [len(builtinChains)]uint32
}

// decode fills the table from the kernel's flat list of entries. The kernel has checked their sizes.
func (t *Table) decode(h tableLayout, entries []byte) error {
	chainsByOffset := map[int]*Chain{} // user-defined chains, by the offset of their first rule
	jumpOffsets := map[int]int{}       // where each rule jumps to, by the rule's position
	var c *Chain
	for offset := 0; offset < len(entries); {
		t.entryCount++
		next := offset + int(byteOrder.Uint16(entries[offset+t.entryLayout().targetFieldOffset+2:]))
		r := Rule{entry: entries[offset:next], originalPosition: t.entryCount}
		// A built-in chain has no header entry. It starts at the offset of its hook.
		for i, name := range builtinChains {
			if h.ValidHooks&(1<<i) != 0 && int(h.ChainStarts[i]) == offset {
				c = &Chain{Name: name, hookNumber: i + 1}
				t.Chains = append(t.Chains, c)
			}
		}

		// Record the destination of a jump. A rule without a target is encoded as a jump to the next entry, so skip those.
		if v, standard := t.ruleVerdict(r); standard && v >= 0 && int(v) != next {
			jumpOffsets[r.originalPosition] = int(v)
		}

		// An ERROR entry is the header of a user-defined chain, except for the last one, which ends the table.
		switch name, info := t.ruleTarget(r); {
		case name == errorTarget && next < len(entries):
			c = &Chain{Name: cString(info)}
			t.Chains = append(t.Chains, c)
			chainsByOffset[next] = c
		case name != errorTarget && c != nil:
			c.Rules = append(c.Rules, r)
		}
		offset = next
	}

	// Split off the last rule of each chain, which is its policy or return. Turn jump offsets into chain names.
	for _, c := range t.Chains {
		last := len(c.Rules) - 1
		if last < 0 {
			return fmt.Errorf("chain %s has no end", c.Name)
		}
		c.lastRule = c.Rules[last]
		c.Rules = c.Rules[:last]

		for i, r := range c.Rules {
			offset, jumps := jumpOffsets[r.originalPosition]
			if !jumps {
				continue
			}
			if chainsByOffset[offset] == nil {
				return errors.New("a rule leads into the middle of a chain")
			}
			c.Rules[i].JumpTarget = chainsByOffset[offset].Name
		}
	}
	return nil
}

// encode converts the table to the kernel's flat list of entries. It also returns the Rule behind each entry.
func (t *Table) encode() (h tableLayout, entries []byte, rules []Rule, err error) {
	chainOffsets := map[string]uint32{}
	add := func(added ...Rule) {
		for _, r := range added {
			rules = append(rules, r)
			h.Size += uint32(len(r.entry))
		}
	}

	// List all entries in order, and record where each chain starts. Only user-defined chains have a header entry.
	for _, c := range t.Chains {
		if c.hookNumber == 0 {
			add(t.chainHeader(c.Name))
		}
		chainOffsets[c.Name] = h.Size
		add(c.Rules...)
		if i := c.hookNumber - 1; i >= 0 {
			h.ValidHooks |= 1 << i
			h.ChainStarts[i] = chainOffsets[c.Name]
			h.PolicyOffsets[i] = h.Size
		}
		add(c.lastRule)
	}

	add(t.chainHeader(errorTarget)) // marks the end of the table

	// Now that the offsets of all chains are known, write the entries and resolve their jumps.
	for _, r := range rules {
		entries = append(entries, r.entry...)
		if v, standard := t.ruleVerdict(r); !standard || v < 0 {
			continue // not a jump
		}

		to, exists := chainOffsets[r.JumpTarget]
		if r.JumpTarget == "" {
			to = uint32(len(entries)) // a rule that only counts packets jumps to the next entry
		} else if !exists {
			return h, nil, nil, fmt.Errorf("a rule leads to the missing chain %s", r.JumpTarget)
		}
		// Patch the offset into the copy of the entry that was just appended.
		_, info := t.ruleTarget(Rule{entry: entries[len(entries)-len(r.entry):]})
		byteOrder.PutUint32(info, to)
	}

	h.EntryCount = uint32(len(rules))
	return h, entries, rules, nil
}
