//go:build linux

package rules

import (
	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// SetName names one of the sets and maps of a table.
type SetName = string

// ServiceSets lists the sets whose elements depend on the Services.
var ServiceSets = []SetName{
	FrontendMap, ClassChainMap, PoolSlotMap, EndpointAddrMap, SourceRangeSet, MasqueradeSet,
	HairpinSet, ClusterIPSet, LoadBalancerIPSet, PassthroughIPSet, PoolCounterSet,
}

// NodeSets lists the sets whose elements come from the nftables.NodePlan.
var NodeSets = []SetName{SourceScopeMap, InterfaceScopeMap, CombinedScopeMap, ServiceCIDRSet,
	NodeAddrMap, NodePortAddrSet, ClusterSourceSet}

// MaxSlots is the largest number of slots that a pool can have.
const MaxSlots = 1 << 20

// The names of the table's sets and maps. Each comment shows the key, and for a map "-> value". A dot joins fields, as
// in nft syntax.
//
// A leading 0 in a value is padding. It works around nft 1.0.6, which crashes when it lists a rule that uses the first
// word of one lookup's result as the key of another lookup.
const (
	SourceScopeMap     = "scope"   // source address range -> 0 . scope (inside or outside the cluster)
	InterfaceScopeMap  = "link"    // incoming interface name -> scope (inside or outside the cluster)
	CombinedScopeMap   = "either"  // source scope . interface scope -> 0 . scope (inside if either is inside)
	NodeAddrMap        = "node"    // keyNodeAddr or keyInsideSNATAddr -> the node's own address
	ServiceCIDRSet     = "range"   // the Service CIDRs, as address ranges
	FrontendMap        = "svc"     // scope . address . protocol . port -> 0 . pool ID . slot count . affinity timeout
	ClassChainMap      = "class"   // slot count . affinity timeout -> goto the chain that picks an endpoint
	PoolSlotMap        = "slot"    // pool ID . random slot number -> 0 . endpoint ID
	EndpointAddrMap    = "ep"      // endpoint ID -> address . port
	SessionAffinityMap = "aff"     // pool ID . client address -> 0 . endpoint ID; filled by the rules
	SourceRangeSet     = "allow"   // pool ID . allowed client CIDR, from the Service's source ranges
	MasqueradeSet      = "masq"    // the frontends whose connections are masqueraded
	HairpinSet         = "hairpin" // each local endpoint's IP twice, to match a pod that connects to itself
	ClusterIPSet       = "vip"     // ClusterIPs; ports without a frontend refuse connections
	LoadBalancerIPSet  = "lb"      // LoadBalancer IPs; they answer pings, and ports without a frontend drop packets
	PassthroughIPSet   = "pass"    // ClusterIPs that another process serves
	PoolCounterSet     = "count"   // pool ID . verdict; each element counts connections

	NodePortAddrSet  = "nodeports" // address ranges in which the node's addresses accept NodePort traffic
	ClusterSourceSet = "cluster"   // address ranges of all nodes and pods; empty until a class with AdmitsCluster needs it
)

// The keys of NodeAddrMap.
const (
	// keyNodeAddr is the key of the node's own address. Pings to LoadBalancer IPs are sent there, and `minato up` uses it
	// as the SNAT source toward pods.
	keyNodeAddr = 0
	// keyInsideSNATAddr is the key of the SNAT source for connections to a pod or to the node itself. Without this
	// element, such connections get the address of the outgoing interface.
	keyInsideSNATAddr = 1
)

// Family holds everything that differs between the tables for IPv4 and IPv6.
type Family struct {
	ID                       nfnl.Family
	Is6                      bool
	addrType                 nfnl.Type
	addrLen                  uint32 // in bytes
	addrWords                int    // number of registers that an address occupies
	saddrOffset, daddrOffset uint32 // position of the source and destination address in the IP header
	icmpProtocol             uint8
	echoRequestType          uint8
}

// IPv4 and IPv6 are the families that a node can have.
var (
	IPv4 = &Family{
		ID:              nfnl.IPv4,
		addrType:        nfnl.TypeAddr4,
		addrLen:         4,
		addrWords:       1,
		saddrOffset:     12,
		daddrOffset:     16,
		icmpProtocol:    unix.IPPROTO_ICMP,
		echoRequestType: 8,
	}
	IPv6 = &Family{
		ID:              nfnl.IPv6,
		Is6:             true,
		addrType:        nfnl.TypeAddr6,
		addrLen:         16,
		addrWords:       4,
		saddrOffset:     8,
		daddrOffset:     24,
		icmpProtocol:    unix.IPPROTO_ICMPV6,
		echoRequestType: 128,
	}
)

// setDefinitions returns the sets of the table, in an order in which they can be created.
func (t Table) setDefinitions() []nfnl.Set {
	const mark = nfnl.TypeMark // the nftables type for any 32-bit number, such as an ID
	f := t.Family
	key := nfnl.Concat(mark, f.addrType, nfnl.TypeProto, nfnl.TypePort)
	pair := nfnl.Concat(mark, mark)

	sets := []nfnl.Set{
		{
			Name:     SourceScopeMap,
			Flags:    nfnl.Map | nfnl.Interval,
			KeyType:  f.addrType,
			KeyLen:   f.addrLen,
			DataType: pair,
			DataLen:  8,
		},
		{
			Name:     InterfaceScopeMap,
			Flags:    nfnl.Map | nfnl.Interval,
			KeyType:  nfnl.TypeIfName,
			KeyLen:   nfnl.InterfaceNameSize,
			DataType: mark,
			DataLen:  4,
		},
		{Name: CombinedScopeMap, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: pair, DataLen: 8},
		{Name: NodePortAddrSet, Flags: nfnl.Interval, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: ClusterSourceSet, Flags: nfnl.Interval, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: NodeAddrMap, Flags: nfnl.Map, KeyType: mark, KeyLen: 4, DataType: f.addrType, DataLen: f.addrLen},
		{Name: ServiceCIDRSet, Flags: nfnl.Interval, KeyType: f.addrType, KeyLen: f.addrLen},
		{
			Name:     FrontendMap,
			Flags:    nfnl.Map,
			KeyType:  key,
			KeyLen:   f.addrLen + 12,
			DataType: nfnl.Concat(mark, mark, mark, mark),
			DataLen:  16,
		},
		{Name: ClassChainMap, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: nfnl.TypeVerdict},
		{Name: PoolSlotMap, Flags: nfnl.Map, KeyType: pair, KeyLen: 8, DataType: pair, DataLen: 8},
		{
			Name:     EndpointAddrMap,
			Flags:    nfnl.Map,
			KeyType:  mark,
			KeyLen:   4,
			DataType: nfnl.Concat(f.addrType, nfnl.TypePort),
			DataLen:  f.addrLen + 4,
		},
		{
			Name:             SessionAffinityMap,
			Flags:            nfnl.Map | nfnl.Timeout | nfnl.Dynamic,
			KeyType:          nfnl.Concat(mark, f.addrType),
			KeyLen:           f.addrLen + 4,
			DataType:         pair,
			DataLen:          8,
			Size:             uint32(t.MaxAffinityClients),
			DefaultTimeoutMS: 10800 * 1000, // three hours, the default of Kubernetes
		},
		{
			Name:      SourceRangeSet,
			Flags:     nfnl.Interval | nfnl.Concatenated,
			KeyType:   nfnl.Concat(mark, f.addrType),
			KeyLen:    f.addrLen + 4,
			FieldLens: [4]uint32{4, f.addrLen},
		},
		{Name: MasqueradeSet, KeyType: key, KeyLen: f.addrLen + 12},
		{Name: HairpinSet, KeyType: nfnl.Concat(f.addrType, f.addrType), KeyLen: 2 * f.addrLen},
		{Name: ClusterIPSet, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: LoadBalancerIPSet, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: PassthroughIPSet, KeyType: f.addrType, KeyLen: f.addrLen},
		{Name: PoolCounterSet, KeyType: pair, KeyLen: 8},
	}

	for i := range sets {
		sets[i].Family = f.ID
		sets[i].Table = t.Name
	}
	return sets
}
