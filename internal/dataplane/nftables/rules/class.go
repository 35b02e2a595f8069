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

// Class selects the chain that handles a frontend's connections. It is the kernel's form of nftables.Class: two 32-bit
// words, which FrontendMap stores for each frontend and ClassChainMap maps to the chain.
type Class struct {
	SlotCount         uint32 // number of endpoint slots to pick from; 0 if connections are not forwarded
	AffinitySeconds   uint32 // session affinity timeout; 0 disables affinity
	HasSourceRanges   bool   // only clients in the pool's source ranges may connect
	AdmitsCluster     bool   // nodes and pods may connect too; set only with HasSourceRanges
	NoBackendFraction uint8  // how many of every 256 connections fail because their backend is missing
}

// RejectClass and DropClass refuse or drop all connections. AffinitySeconds is not a timeout here: it only makes the
// two values differ.
var (
	RejectClass = Class{}
	DropClass   = Class{AffinitySeconds: 1}
)

// The second word of an encoded Class holds AffinitySeconds in the low bits, then one bit for AdmitsCluster, one byte
// for NoBackendFraction, and HasSourceRanges in the top bit.
const (
	admitsClusterBit = 1 << 22
	unservedShift    = 23
	sourceRangesBit  = 1 << 31
)

// appendEncoded appends the two words that encode the class.
func (c Class) appendEncoded(b []byte) []byte {
	packed := c.AffinitySeconds | uint32(c.NoBackendFraction)<<unservedShift
	if c.HasSourceRanges {
		packed |= sourceRangesBit
	}
	if c.AdmitsCluster {
		packed |= admitsClusterBit
	}

	b = appendUint32(b, c.SlotCount)
	return appendUint32(b, packed)
}

// readClass decodes the two words that Class.appendEncoded has written.
func (r *fieldReader) readClass() Class {
	slots := r.readUint32()
	packed := r.readUint32()
	return Class{
		SlotCount:         slots,
		AffinitySeconds:   packed % admitsClusterBit,
		HasSourceRanges:   packed&sourceRangesBit != 0,
		AdmitsCluster:     packed&admitsClusterBit != 0,
		NoBackendFraction: uint8(packed >> unservedShift),
	}
}

// WithoutSourceRanges returns the class whose chain handles the clients that pass the source range check.
func (c Class) WithoutSourceRanges() Class {
	return Class{SlotCount: c.SlotCount, AffinitySeconds: c.AffinitySeconds, NoBackendFraction: c.NoBackendFraction}
}

// maxAffinityTimeout is the largest sessionAffinityConfig.clientIP.timeoutSeconds that the API accepts.
const maxAffinityTimeout = 86400 * time.Second

// ClassFromPlan converts a planned class to the kernel's form. The result has no source range check.
func ClassFromPlan(c nftables.Class) Class {
	switch c.Verdict {
	case model.Reject:
		return RejectClass
	case model.Drop:
		return DropClass
	}

	affinity := min(c.Affinity, maxAffinityTimeout)
	return Class{
		SlotCount:         uint32(c.SlotCount),
		AffinitySeconds:   uint32(math.Ceil(affinity.Seconds())),
		NoBackendFraction: c.NoBackendFraction,
	}
}

// ToPlan is the inverse of ClassFromPlan.
func (c Class) ToPlan() nftables.Class {
	switch c.WithoutSourceRanges() {
	case RejectClass:
		return nftables.Class{Verdict: model.Reject}
	case DropClass:
		return nftables.Class{Verdict: model.Drop}
	}

	return nftables.Class{
		SlotCount:         int(c.SlotCount),
		Affinity:          time.Duration(c.AffinitySeconds) * time.Second,
		NoBackendFraction: c.NoBackendFraction,
	}
}

func (c Class) String() string {
	switch {
	case c.AdmitsCluster:
		return c.ToPlan().String() + ", of nodes, pods and clients in range"
	case c.HasSourceRanges:
		return c.ToPlan().String() + ", of clients in range"
	}
	return c.ToPlan().String()
}

// affinityChainPrefix starts the name of every chain with session affinity, and of no other chain.
const affinityChainPrefix = "affinity-"

// randomEndpointRuleComment marks the rule that chooses a random endpoint.
const randomEndpointRuleComment = "random endpoint"

// ChainName returns the name of the class's chain.
func (c Class) ChainName() string {
	switch {
	case c.AdmitsCluster:
		return c.WithoutSourceRanges().ChainName() + "-cluster-or-in-range"
	case c.HasSourceRanges:
		return c.WithoutSourceRanges().ChainName() + "-in-range"
	case c == RejectClass:
		return chainCountRefused
	case c == DropClass:
		return chainCountDropped
	case c.NoBackendFraction > 0:
		served := Class{SlotCount: c.SlotCount, AffinitySeconds: c.AffinitySeconds}
		return fmt.Sprintf("%s-unserved-%d", served.ChainName(), c.NoBackendFraction)
	case c.AffinitySeconds > 0:
		return fmt.Sprintf(affinityChainPrefix+"%d-over-%d", c.AffinitySeconds, c.SlotCount)
	}
	return fmt.Sprintf("random-over-%d", c.SlotCount)
}

// AddClass adds the class's chain and its element of ClassChainMap to the batch. The chain may already exist. A class
// with source ranges jumps to its base class, which must be added first.
func (t Table) AddClass(b *nfnl.Batch, c Class) {
	if c != RejectClass && c != DropClass {
		b.AddChain(nfnl.Chain{Family: t.ID, Table: t.Name, Name: c.ChainName()})
		b.FlushChain(t.ID, t.Name, c.ChainName())
		for _, rule := range t.ClassRules(c) {
			b.AddRule(rule)
		}
	}

	b.AddElements(t.ID, t.Name, ClassChainMap, nfnl.Element{
		Key:     c.appendEncoded(nil),
		Verdict: &nfnl.Verdict{Code: nfnl.Goto, Chain: c.ChainName()},
	})
}

// DeleteClasses deletes the elements and chains of classes. It flushes all chains before it deletes any, because one
// may jump to another.
func (t Table) DeleteClasses(b *nfnl.Batch, classes ...Class) {
	for _, c := range classes {
		b.DeleteElements(t.ID, t.Name, ClassChainMap, nfnl.Element{Key: c.appendEncoded(nil)})
		b.FlushChain(t.ID, t.Name, c.ChainName())
	}
	for _, c := range classes {
		b.DeleteChain(t.ID, t.Name, c.ChainName())
	}
}

// ClassRules returns the rules of the class's chain. The last rule drops any packet whose lookups failed, which can
// happen while the maps are being updated. The client then retransmits, and conntrack never records the connection
// without DNAT.
func (t Table) ClassRules(c Class) []nfnl.Rule {
	chain := c.ChainName()
	var rules []nfnl.Rule
	add := func(comment string, parts ...[]nfnl.Expr) {
		rules = append(rules, t.newRule(chain, comment, parts...))
	}

	// A class with source ranges only checks the client, and then goes to the chain of its base class.
	if c.HasSourceRanges {
		admit := countedVerdict(nfnl.Goto, c.WithoutSourceRanges().ChainName())
		if c.AdmitsCluster {
			add("node or pod", exprs(t.loadAddr(t.saddrOffset, 0), nfnl.Lookup(ClusterSourceSet, nfnl.R(0))), admit)
		}

		loadClient, clientKey, _ := t.loadClientAddr()
		matchClient := exprs(loadClient, nfnl.Lookup(SourceRangeSet, clientKey))
		for _, loadKey := range t.frontendKeyLoaders() {
			add("client in range", t.lookupPool(loadKey), matchClient, admit)
			add("client not in range", t.lookupPool(loadKey), t.countForPool(model.Drop), countedVerdict(nfnl.Drop, ""))
		}
		add("look-up failed", countedVerdict(nfnl.Drop, ""))
		return rules
	}

	// If some weighted backends have no endpoints, fail their share of connections: refuse TCP, and drop other protocols.
	if c.NoBackendFraction > 0 {
		add("unserved TCP", t.matchUnserved(c, nfnl.Equal), goTo(chainCountRefused))
		add("unserved others", t.matchUnserved(c, nfnl.NotEqual), goTo(chainCountDropped))
	}

	// With session affinity, a client reaches the random rule only if the affinity map has no room for it.
	for _, loadKey := range t.frontendKeyLoaders() {
		if c.AffinitySeconds > 0 {
			add("known client", t.lookupPool(loadKey), t.forwardKnownClient(c))
			add("new client", t.lookupPool(loadKey), t.forwardNewClient(c))
		}
		add(randomEndpointRuleComment, t.lookupPool(loadKey), t.forwardToRandomEndpoint(c))
	}

	add("look-up failed", countedVerdict(nfnl.Drop, ""))
	return rules
}

// matchUnserved matches c.NoBackendFraction out of every 256 packets, at random. It considers only TCP packets if
// compareTCP is Equal, and only other packets if it is NotEqual.
//
// The kernel compares numbers byte by byte. Byte order does not matter here, because both numbers are below 256.
func (t Table) matchUnserved(c Class, compareTCP nfnl.CmpOp) []nfnl.Expr {
	return slices.Concat(
		matchProtocol(compareTCP, byte(model.TCP)),
		t.loadRandom(nftables.NoBackendDenominator, nfnl.R(0)),
		exprs(nfnl.Cmp(nfnl.Less, nfnl.R(0), nfnl.NativeU32(uint32(c.NoBackendFraction)))),
	)
}

func (t Table) loadRandom(n uint32, dst nfnl.Reg) []nfnl.Expr {
	if t.NoNumgen {
		return nfnl.HashedRandom(n, dst)
	}
	return exprs(nfnl.Random(n, dst))
}

// lookupPool finds the packet's frontend by the key that loadKey builds, and leaves its pool ID in poolRegister. It
// also fills the next two registers, which callers may overwrite.
func (f *Family) lookupPool(loadKey []nfnl.Expr) []nfnl.Expr {
	return append(slices.Clip(loadKey), f.lookupFrontend())
}

// forwardToRandomEndpoint picks a random slot of the pool and forwards the connection to the slot's endpoint.
func (t Table) forwardToRandomEndpoint(c Class) []nfnl.Expr {
	pool := t.poolRegister()
	// Map the pool ID and a random slot number to an endpoint ID, and that ID to the endpoint's address. The registers
	// hold the slot number in pool+1, padding in pool+2 and the endpoint ID in pool+3.
	lookupEndpoint := exprs(
		nfnl.LookupMap(PoolSlotMap, pool, pool+2),
		nfnl.LookupMap(EndpointAddrMap, pool+3, nfnl.R(0)),
	)
	return slices.Concat(t.loadRandom(c.SlotCount, pool+1), lookupEndpoint, t.countAndForward())
}

// countAndForward counts the connection and DNATs it to the address and port in the first registers.
func (f *Family) countAndForward() []nfnl.Expr {
	return append(f.countForPool(model.Forward), nfnl.Counter(), nfnl.DNAT(f.ID, nfnl.R(0), nfnl.R(f.addrWords)))
}

// loadClientAddr returns an expression that loads the client's address right after the pool ID. Session affinity and
// source ranges are looked up by this pair. key is the pair's first register, and nextFree the first one after it.
func (f *Family) loadClientAddr() (load nfnl.Expr, key, nextFree nfnl.Reg) {
	key = f.poolRegister()
	nextFree = key + 1 + nfnl.Reg(f.addrWords)
	load = nfnl.Payload(nfnl.NetworkHeader, f.saddrOffset, f.addrLen, key+1)
	return load, key, nextFree
}

func (c Class) affinityTimeoutMS() uint64 { return uint64(c.AffinitySeconds) * 1000 }

// forwardKnownClient forwards a client to its previous endpoint, if that still exists, and restarts the client's
// affinity timeout.
func (f *Family) forwardKnownClient(c Class) []nfnl.Expr {
	loadClient, key, result := f.loadClientAddr()
	lookupEndpoint := exprs(
		loadClient,
		nfnl.LookupMap(SessionAffinityMap, key, result),
		nfnl.LookupMap(EndpointAddrMap, result+1, nfnl.R(0)),
		nfnl.Dynset(SessionAffinityMap, nfnl.DynsetUpdate, key, result, c.affinityTimeoutMS()),
	)
	return append(lookupEndpoint, f.countAndForward()...)
}

// forwardNewClient forwards a client to a random endpoint and records that choice in SessionAffinityMap. It first
// deletes the client's old entry, whose endpoint no longer exists.
func (t Table) forwardNewClient(c Class) []nfnl.Expr {
	loadClient, key, result := t.loadClientAddr()
	deleteOldEntry := exprs(loadClient, nfnl.Dynset(SessionAffinityMap, nfnl.DynsetDelete, key, key, 0))

	// The slot lookup needs the pool ID and a random number in adjacent registers. The Bitwise expression below changes no
	// bit, and only copies the pool ID there.
	slotKey := nfnl.R(12)
	if t.Is6 {
		slotKey = nfnl.R(3) // with IPv6 no register is free, so overwrite part of an address that is no longer needed
	}
	chooseEndpoint := exprs(
		nfnl.Bitwise(key, slotKey, nfnl.NativeU32(math.MaxUint32), nfnl.NativeU32(0)),
		nfnl.LookupMap(PoolSlotMap, slotKey, result),
		nfnl.LookupMap(EndpointAddrMap, result+1, nfnl.R(0)),
		nfnl.Dynset(SessionAffinityMap, nfnl.DynsetAdd, key, result, c.affinityTimeoutMS()),
	)

	return slices.Concat(deleteOldEntry, t.loadRandom(c.SlotCount, slotKey+1), chooseEndpoint, t.countAndForward())
}
