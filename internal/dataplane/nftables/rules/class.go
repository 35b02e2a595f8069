//go:build linux

package rules

import (
	"fmt"
	"math"
	"slices"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Class is a nftables.Class as the kernel stores it: two words in the data of svc, which are also the key of map class.
type Class struct {
	Slots           uint32 // slots; 0: none
	AffinitySeconds uint32 // duration of session affinity; 0: none
	HasSourceRanges bool   // only clients in the pool's ranges are admitted
	Unserved        uint8  // as in nftables.Class
}

// The classes without endpoints.
var (
	RejectClass = Class{}
	DropClass   = Class{AffinitySeconds: 1}
)

// The second word has the seconds, then a byte for Unserved, and the bit that makes a class guarded.
const (
	unservedShift = 23
	guardBit      = 1 << 31
)

func (c Class) words(b []byte) []byte {
	second := c.AffinitySeconds | uint32(c.Unserved)<<unservedShift
	if c.HasSourceRanges {
		second |= guardBit
	}
	return number(number(b, c.Slots), second)
}

func (r *reader) class() Class {
	n, second := r.number(), r.number()
	return Class{n, second % (1 << unservedShift), second&guardBit != 0, uint8(second >> unservedShift)}
}

// Base returns the class that applies to the admitted clients of a guarded class.
func (c Class) Base() Class {
	return Class{Slots: c.Slots, AffinitySeconds: c.AffinitySeconds, Unserved: c.Unserved}
}

// longestAffinity is the API's limit of sessionAffinityConfig.clientIP.timeoutSeconds.
const longestAffinity = 86400 * time.Second

// ClassFromPlan converts a planned class. The result is not guarded: it admits clients of any address.
func ClassFromPlan(c nftables.Class) Class {
	switch c.Verdict {
	case model.Reject:
		return RejectClass
	case model.Drop:
		return DropClass
	}
	return Class{
		Slots:           uint32(c.Slots),
		AffinitySeconds: uint32(math.Ceil(min(c.Affinity, longestAffinity).Seconds())),
		Unserved:        c.Unserved,
	}
}

// ToPlan is the reverse of ClassOf.
func (c Class) ToPlan() nftables.Class {
	switch c.Base() {
	case RejectClass:
		return nftables.Class{Verdict: model.Reject}
	case DropClass:
		return nftables.Class{Verdict: model.Drop}
	}
	return nftables.Class{
		Slots:    int(c.Slots),
		Affinity: time.Duration(c.AffinitySeconds) * time.Second,
		Unserved: c.Unserved,
	}
}

func (c Class) String() string {
	if c.HasSourceRanges {
		return c.ToPlan().String() + ", of clients in range"
	}
	return c.ToPlan().String()
}

// affinityChains is the prefix of the names of all chains with session affinity, and of no other chain.
const affinityChains = "affinity-"

// commentRandom marks the rule that chooses a random endpoint.
const commentRandom = "random endpoint"

// ChainName returns the name of the class's chain.
func (c Class) ChainName() string {
	switch {
	case c.HasSourceRanges:
		return c.Base().ChainName() + "-in-range"
	case c == RejectClass:
		return chainRefused
	case c == DropClass:
		return chainDropped
	case c.Unserved > 0:
		return fmt.Sprintf("%s-unserved-%d", Class{Slots: c.Slots, AffinitySeconds: c.AffinitySeconds}.ChainName(),
			c.Unserved)
	case c.AffinitySeconds > 0:
		return fmt.Sprintf(affinityChains+"%d-over-%d", c.AffinitySeconds, c.Slots)
	}
	return fmt.Sprintf("random-over-%d", c.Slots)
}

// AddClass writes the class's chain and its element of the class map. The chain may exist already. A guarded class
// needs its base, which must be added first.
func (r Table) AddClass(b *nfnl.Batch, c Class) {
	if c != RejectClass && c != DropClass {
		b.AddChain(nfnl.Chain{Family: r.ID, Table: r.Name, Name: c.ChainName()})
		b.FlushChain(r.ID, r.Name, c.ChainName())
		for _, rule := range r.ClassRules(c) {
			b.AddRule(rule)
		}
	}
	b.AddElements(r.ID, r.Name, SetClass, nfnl.Element{
		Key:     c.words(nil),
		Verdict: &nfnl.Verdict{Code: nfnl.Goto, Chain: c.ChainName()},
	})
}

// DeleteClasses deletes the elements and chains of classes. It empties all chains first, because one may lead to
// another.
func (r Table) DeleteClasses(b *nfnl.Batch, classes ...Class) {
	for _, c := range classes {
		b.DeleteElements(r.ID, r.Name, SetClass, nfnl.Element{Key: c.words(nil)})
		b.FlushChain(r.ID, r.Name, c.ChainName())
	}
	for _, c := range classes {
		b.DeleteChain(r.ID, r.Name, c.ChainName())
	}
}

// ClassRules returns the rules of the class's chain. A rule ends when one of its look-ups finds nothing. The last rule
// drops the packet. A packet that arrives between two changes is therefore dropped, and the client sends it again; it
// never enters conntrack untranslated.
func (r Table) ClassRules(c Class) []nfnl.Rule {
	chain := c.ChainName()
	var out []nfnl.Rule
	add := func(comment string, parts ...[]nfnl.Expr) { out = append(out, r.rule(chain, comment, parts...)) }
	if c.HasSourceRanges {
		load, key, _ := r.client()
		pool := r.pool(r.key()) // NodePorts have no source ranges
		add("client in range", pool, seq(load, nfnl.Lookup(SetSourceRanges, key)), decide(nfnl.Goto, c.Base().ChainName()))
		add("client not in range", pool, r.counted(model.Drop), decide(nfnl.Drop, ""))
		add("look-up failed", decide(nfnl.Drop, ""))
		return out
	}

	if c.Unserved > 0 {
		add("unserved TCP", r.unserved(c, nfnl.Equal), goTo(chainRefused))
		add("unserved others", r.unserved(c, nfnl.NotEqual), goTo(chainDropped))
	}

	for _, key := range r.keys() {
		if c.AffinitySeconds > 0 {
			add("known client", r.pool(key), r.knownClient(c))
			add("new client", r.pool(key), r.newClient(c))
		}
		add(commentRandom, r.pool(key), r.random(c))
	}

	add("look-up failed", decide(nfnl.Drop, ""))
	return out
}

// unserved matches the unserved part of the packets whose protocol is TCP, or is not. The kernel compares byte by byte,
// which is right in either byte order because both numbers fit into one byte.
func (r Table) unserved(c Class, tcp nfnl.CmpOp) []nfnl.Expr {
	return slices.Concat(seq(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(tcp, nfnl.R(0), []byte{byte(model.TCP)})),
		r.draw(nftables.UnservedDenominator, nfnl.R(0)),
		seq(nfnl.Cmp(nfnl.Less, nfnl.R(0), nfnl.NativeU32(uint32(c.Unserved)))))
}

// draw loads a random number below n.
func (r Table) draw(n uint32, dst nfnl.Reg) []nfnl.Expr {
	if r.NoNumgen {
		return nfnl.HashedRandom(n, dst)
	}
	return seq(nfnl.Random(n, dst))
}

// pool looks up the packet's frontend again. It loads an unused word, the pool, and the class, whose registers later
// steps overwrite.
func (f *Family) pool(key []nfnl.Expr) []nfnl.Expr {
	return append(slices.Clip(key), f.service())
}

func (r Table) random(c Class) []nfnl.Expr {
	pool := nfnl.R(r.rAfter() + 1)
	return slices.Concat(r.draw(c.Slots, pool+1), seq(
		nfnl.LookupMap(SetSlot, pool, pool+2),
		nfnl.LookupMap(SetEndpoint, pool+3, nfnl.R(0)),
	), r.forward())
}

// forward counts the connection and sends it to the address and port in the first registers.
func (f *Family) forward() []nfnl.Expr {
	return append(f.counted(model.Forward), nfnl.Counter(), nfnl.DNAT(f.ID, nfnl.R(0), nfnl.R(f.words)))
}

// client loads the client's address into the registers after the pool. Both together are the key of aff. It also
// returns the first free register.
func (f *Family) client() (load nfnl.Expr, key, after nfnl.Reg) {
	key = nfnl.R(f.rAfter() + 1)
	after = key + 1 + nfnl.Reg(f.words)
	return nfnl.Payload(nfnl.NetworkHeader, f.saddr, f.addrLen, key+1), key, after
}

func (c Class) timeout() uint64 { return uint64(c.AffinitySeconds) * 1000 }

// knownClient forwards to the endpoint that the client had before, if it still exists, and restarts the client's
// timeout.
func (f *Family) knownClient(c Class) []nfnl.Expr {
	load, key, found := f.client()
	return append(seq(load,
		nfnl.LookupMap(SetAffinity, key, found),
		nfnl.LookupMap(SetEndpoint, found+1, nfnl.R(0)),
		nfnl.Dynset(SetAffinity, nfnl.DynsetUpdate, key, found, c.timeout()),
	), f.forward()...)
}

// newClient deletes the record of an endpoint that is gone, chooses a new endpoint and remembers it. The key of slot
// needs the pool right before the random number, so the pool is copied there, by a bitwise operation that changes no
// bit.
func (r Table) newClient(c Class) []nfnl.Expr {
	load, key, found := r.client()
	slot := nfnl.R(12)
	if r.Is6 {
		slot = nfnl.R(3) // part of the address in R0, which is no longer needed; all other registers are in use
	}
	return slices.Concat(seq(load, nfnl.Dynset(SetAffinity, nfnl.DynsetDelete, key, key, 0)), r.draw(c.Slots, slot+1), seq(
		nfnl.Bitwise(key, slot, nfnl.NativeU32(math.MaxUint32), nfnl.NativeU32(0)),
		nfnl.LookupMap(SetSlot, slot, found),
		nfnl.LookupMap(SetEndpoint, found+1, nfnl.R(0)),
		nfnl.Dynset(SetAffinity, nfnl.DynsetAdd, key, found, c.timeout()),
	), r.forward())
}
