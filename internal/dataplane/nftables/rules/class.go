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
	unservedShift   = 23
	sourceRangesBit = 1 << 31
)

func (c Class) appendWords(b []byte) []byte {
	second := c.AffinitySeconds | uint32(c.Unserved)<<unservedShift
	if c.HasSourceRanges {
		second |= sourceRangesBit
	}
	return appendUint32(appendUint32(b, c.Slots), second)
}

func (r *fieldReader) readClass() Class {
	n, second := r.readUint32(), r.readUint32()
	return Class{n, second % (1 << unservedShift), second&sourceRangesBit != 0, uint8(second >> unservedShift)}
}

// Base returns the class that applies to the admitted clients of a guarded class.
func (c Class) Base() Class {
	return Class{Slots: c.Slots, AffinitySeconds: c.AffinitySeconds, Unserved: c.Unserved}
}

// maxAffinity is the API's limit of sessionAffinityConfig.clientIP.timeoutSeconds.
const maxAffinity = 86400 * time.Second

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
		AffinitySeconds: uint32(math.Ceil(min(c.Affinity, maxAffinity).Seconds())),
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

// affinityChainPrefix is the prefix of the names of all chains with session affinity, and of no other chain.
const affinityChainPrefix = "affinity-"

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
		return fmt.Sprintf(affinityChainPrefix+"%d-over-%d", c.AffinitySeconds, c.Slots)
	}
	return fmt.Sprintf("random-over-%d", c.Slots)
}

// AddClass writes the class's chain and its element of the class map. The chain may exist already. A guarded class
// needs its base, which must be added first.
func (t Table) AddClass(b *nfnl.Batch, c Class) {
	if c != RejectClass && c != DropClass {
		b.AddChain(nfnl.Chain{Family: t.ID, Table: t.Name, Name: c.ChainName()})
		b.FlushChain(t.ID, t.Name, c.ChainName())
		for _, rule := range t.ClassRules(c) {
			b.AddRule(rule)
		}
	}
	b.AddElements(t.ID, t.Name, SetClass, nfnl.Element{
		Key:     c.appendWords(nil),
		Verdict: &nfnl.Verdict{Code: nfnl.Goto, Chain: c.ChainName()},
	})
}

// DeleteClasses deletes the elements and chains of classes. It empties all chains first, because one may lead to
// another.
func (t Table) DeleteClasses(b *nfnl.Batch, classes ...Class) {
	for _, c := range classes {
		b.DeleteElements(t.ID, t.Name, SetClass, nfnl.Element{Key: c.appendWords(nil)})
		b.FlushChain(t.ID, t.Name, c.ChainName())
	}
	for _, c := range classes {
		b.DeleteChain(t.ID, t.Name, c.ChainName())
	}
}

// ClassRules returns the rules of the class's chain. A rule ends when one of its look-ups finds nothing. The last rule
// drops the packet. A packet that arrives between two changes is therefore dropped, and the client sends it again; it
// never enters conntrack untranslated.
func (t Table) ClassRules(c Class) []nfnl.Rule {
	chain := c.ChainName()
	var rules []nfnl.Rule
	add := func(comment string, parts ...[]nfnl.Expr) { rules = append(rules, t.newRule(chain, comment, parts...)) }
	if c.HasSourceRanges {
		load, key, _ := t.loadClientAddr()
		pool := t.lookupPool(t.loadKey()) // NodePorts have no source ranges
		add("client in range", pool, exprs(load, nfnl.Lookup(SetSourceRanges, key)), countedVerdict(nfnl.Goto, c.Base().ChainName()))
		add("client not in range", pool, t.countForPool(model.Drop), countedVerdict(nfnl.Drop, ""))
		add("look-up failed", countedVerdict(nfnl.Drop, ""))
		return rules
	}

	if c.Unserved > 0 {
		add("unserved TCP", t.matchUnserved(c, nfnl.Equal), goTo(chainRefused))
		add("unserved others", t.matchUnserved(c, nfnl.NotEqual), goTo(chainDropped))
	}

	for _, key := range t.keyLoaders() {
		if c.AffinitySeconds > 0 {
			add("known client", t.lookupPool(key), t.forwardKnownClient(c))
			add("new client", t.lookupPool(key), t.forwardNewClient(c))
		}
		add(commentRandom, t.lookupPool(key), t.forwardToRandomEndpoint(c))
	}

	add("look-up failed", countedVerdict(nfnl.Drop, ""))
	return rules
}

// matchUnserved matches the unserved part of the packets whose protocol is TCP, or is not. The kernel compares byte by byte,
// which is right in either byte order because both numbers fit into one byte.
func (t Table) matchUnserved(c Class, compareTCP nfnl.CmpOp) []nfnl.Expr {
	return slices.Concat(exprs(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(compareTCP, nfnl.R(0), []byte{byte(model.TCP)})),
		t.loadRandom(nftables.UnservedDenominator, nfnl.R(0)),
		exprs(nfnl.Cmp(nfnl.Less, nfnl.R(0), nfnl.NativeU32(uint32(c.Unserved)))))
}

// loadRandom loads a random number below n.
func (t Table) loadRandom(n uint32, dst nfnl.Reg) []nfnl.Expr {
	if t.NoNumgen {
		return nfnl.HashedRandom(n, dst)
	}
	return exprs(nfnl.Random(n, dst))
}

// lookupPool looks up the packet's frontend again. It loads an unused word, the pool, and the class, whose registers later
// steps overwrite.
func (f *Family) lookupPool(loadKey []nfnl.Expr) []nfnl.Expr {
	return append(slices.Clip(loadKey), f.lookupService())
}

func (t Table) forwardToRandomEndpoint(c Class) []nfnl.Expr {
	pool := nfnl.R(t.regAfterKey() + 1)
	return slices.Concat(t.loadRandom(c.Slots, pool+1), exprs(
		nfnl.LookupMap(SetSlot, pool, pool+2),
		nfnl.LookupMap(SetEndpoint, pool+3, nfnl.R(0)),
	), t.countAndForward())
}

// countAndForward counts the connection and sends it to the address and port in the first registers.
func (f *Family) countAndForward() []nfnl.Expr {
	return append(f.countForPool(model.Forward), nfnl.Counter(), nfnl.DNAT(f.ID, nfnl.R(0), nfnl.R(f.addrWords)))
}

// loadClientAddr loads the client's address into the registers after the pool. Both together are the key of aff. It also
// returns the first free register.
func (f *Family) loadClientAddr() (load nfnl.Expr, key, nextFree nfnl.Reg) {
	key = nfnl.R(f.regAfterKey() + 1)
	nextFree = key + 1 + nfnl.Reg(f.addrWords)
	return nfnl.Payload(nfnl.NetworkHeader, f.saddrOffset, f.addrLen, key+1), key, nextFree
}

func (c Class) affinityTimeoutMS() uint64 { return uint64(c.AffinitySeconds) * 1000 }

// forwardKnownClient forwards to the endpoint that the client had before, if it still exists, and restarts the client's
// timeout.
func (f *Family) forwardKnownClient(c Class) []nfnl.Expr {
	load, key, result := f.loadClientAddr()
	return append(exprs(load,
		nfnl.LookupMap(SetAffinity, key, result),
		nfnl.LookupMap(SetEndpoint, result+1, nfnl.R(0)),
		nfnl.Dynset(SetAffinity, nfnl.DynsetUpdate, key, result, c.affinityTimeoutMS()),
	), f.countAndForward()...)
}

// forwardNewClient deletes the record of an endpoint that is gone, chooses a new endpoint and remembers it. The key of slot
// needs the pool right before the random number, so the pool is copied there, by a bitwise operation that changes no
// bit.
func (t Table) forwardNewClient(c Class) []nfnl.Expr {
	load, key, found := t.loadClientAddr()
	slot := nfnl.R(12)
	if t.Is6 {
		slot = nfnl.R(3) // part of the address in R0, which is no longer needed; all other registers are in use
	}
	return slices.Concat(exprs(load, nfnl.Dynset(SetAffinity, nfnl.DynsetDelete, key, key, 0)), t.loadRandom(c.Slots, slot+1), exprs(
		nfnl.Bitwise(key, slot, nfnl.NativeU32(math.MaxUint32), nfnl.NativeU32(0)),
		nfnl.LookupMap(SetSlot, slot, found),
		nfnl.LookupMap(SetEndpoint, found+1, nfnl.R(0)),
		nfnl.Dynset(SetAffinity, nfnl.DynsetAdd, key, found, c.affinityTimeoutMS()),
	), t.countAndForward())
}
