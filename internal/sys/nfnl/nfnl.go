//go:build linux

// Package nfnl manages the nf_tables ruleset of a network namespace through nfnetlink. It applies changes in atomic
// batches, and lists the current objects.
//
// A Batch collects messages, and a Conn commits it. Functions such as Payload and Lookup make the expressions of rules,
// which are instructions for the kernel's nf_tables virtual machine (include/uapi/linux/netfilter/nf_tables.h). The nft
// program is not involved, so rules are possible that nft cannot express. The package needs Linux 5.13 or newer.
//
// The package knows nothing of Services, keeps no record of committed changes, and retries only interrupted calls.
//
//	nfnl.go       tables, chains, rules, sets and elements
//	expr.go       the expressions of rules
//	batch.go      a transaction
//	conn.go       the socket: sends transactions and requests
//	error.go      why the kernel refused a transaction
//	list.go       requests for tables, chains, rules, sets and elements
//	decode.go     decodes them
//	conntrack.go  lists and deletes tracked connections
//	watch.go      reports when they begin and end
//	message.go    netlink messages
//	attr.go       their attributes
package nfnl

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

// Family is an address family of tables.
type Family uint8

// The families that minato uses. A table of family Inet handles both IPv4 and IPv6.
const (
	Inet   Family = unix.NFPROTO_INET
	IPv4   Family = unix.NFPROTO_IPV4
	IPv6   Family = unix.NFPROTO_IPV6
	Netdev Family = unix.NFPROTO_NETDEV // for chains that are attached to one interface
)

// FamilyOf returns the family of an address.
func FamilyOf(a netip.Addr) Family {
	if a.Is6() {
		return IPv6
	}
	return IPv4
}

func (f Family) String() string {
	switch f {
	case Inet:
		return "inet"
	case IPv4:
		return "ip"
	case IPv6:
		return "ip6"
	case Netdev:
		return "netdev"
	}
	return "any"
}

// MetricLabel returns the family's name in kube-proxy's metrics.
func (f Family) MetricLabel() string {
	if f == IPv6 {
		return "IPv6"
	}
	return "IPv4"
}

// Table is an nftables table. nft shows its Comment, which is stored in the user data.
type Table struct {
	Family  Family
	Name    string
	Comment string
	Dormant bool // the table is disabled; set only when read from the kernel
	// Owned binds the table to the socket that creates it, which alone can change it. The table survives a flush of the
	// ruleset, and ends with the socket. The field is not read back from the kernel.
	Owned bool
}

// Hook is a point in the packet path where a base chain can be attached.
type Hook uint32

// The hooks of IPv4 and IPv6.
const (
	Prerouting  Hook = unix.NF_INET_PRE_ROUTING
	Input       Hook = unix.NF_INET_LOCAL_IN
	Forward     Hook = unix.NF_INET_FORWARD
	Output      Hook = unix.NF_INET_LOCAL_OUT
	Egress      Hook = unix.NF_NETDEV_EGRESS // of family Netdev
	Postrouting Hook = unix.NF_INET_POST_ROUTING
)

// The priorities of base chains, with nft's names.
const (
	PriorityRaw    int32 = -300
	PriorityMangle int32 = -150
	PriorityDNAT   int32 = -100
	PriorityFilter int32 = 0
	PrioritySNAT   int32 = 100

	// PriorityServices is the priority at which minato applies DNAT for Services, just before iptables does. At equal
	// priority, the chain that was registered last would run first.
	PriorityServices = PriorityDNAT - 1
)

// Chain is an nftables chain. With a Type ("nat", "filter", "route"), it is a base chain at Hook.
type Chain struct {
	Family     Family
	Table      string
	Name       string
	Type       string
	Hook       Hook
	Priority   int32
	Device     string // the interface of a Netdev chain; not read back from the kernel
	PolicyDrop bool   // the chain's policy is drop; set only when read from the kernel
}

// Rule is an nftables rule. The kernel assigns the Handle, which is needed to delete the rule.
type Rule struct {
	Family  Family
	Table   string
	Chain   string
	Handle  uint64
	Comment string // at most 128 bytes; shown by iptables and nft
	Exprs   []Expr
	// Protocol is the transport protocol that the rule matches. The iptables matches for TCP and UDP need it. It is not
	// read back from the kernel.
	Protocol uint8
}

// SetFlags are properties of a set.
type SetFlags uint32

// The flags of sets.
const (
	Interval SetFlags = unix.NFT_SET_INTERVAL // keys are ranges
	Map      SetFlags = unix.NFT_SET_MAP      // elements have data
	Timeout  SetFlags = unix.NFT_SET_TIMEOUT  // elements expire
	Dynamic  SetFlags = unix.NFT_SET_EVAL     // rules may change the set
	// Concatenated is NFT_SET_CONCAT. Together with Interval, it gives each field of the key its own range.
	Concatenated SetFlags = 0x80
)

// Type is the type of a key or of data. The kernel only uses its length; nft uses it to format the output.
type Type uint32

// The types that minato uses.
const (
	TypeAddr4   Type = 7
	TypeAddr6   Type = 8
	TypeProto   Type = 12 // 4 bytes, of which the last three are zero
	TypePort    Type = 13 // 4 bytes: the port in big endian, then two zeros
	TypeMark    Type = 19 // a 32-bit number in the machine's byte order
	TypeIfName  Type = 41 // 16 bytes, see InterfaceName
	TypeVerdict Type = 0xffffff00
)

// Concat returns the type of a concatenation.
func Concat(parts ...Type) Type {
	var t Type
	for _, p := range parts {
		t = t<<6 | p
	}
	return t
}

// Set is an nftables set or, with the flag Map, a map.
type Set struct {
	Family           Family
	Table            string
	Name             string
	Flags            SetFlags
	KeyType          Type
	KeyLen           uint32    // bytes
	FieldLens        [4]uint32 // length of each key field in bytes, if Concatenated
	DataType         Type
	DataLen          uint32 // bytes, 0 for verdicts
	Size             uint32 // maximum number of elements; 0: unlimited
	DefaultTimeoutMS uint64
}

// Element is one element of a set. In a map, it has Data, or a Verdict if the data type is TypeVerdict.
type Element struct {
	Key         []byte
	KeyEnd      []byte // in a Concatenated set, the upper bounds of the ranges that start at Key
	Data        []byte
	Verdict     *Verdict
	CatchAll    bool   // matches if no other element does; has no Key
	IntervalEnd bool   // marks the first key after an interval
	TimeoutMS   uint64 // milliseconds; 0: the set's default
	ExpiresMS   uint64 // remaining milliseconds; only when read from the kernel
	Comment     string // at most 250 bytes; shown by nft
	HasCounter  bool   // count the packets that match it, starting at 0
	Packets     uint64 // counted packets; only when read from the kernel
}

// Verdict ends the evaluation, or continues in another chain.
type Verdict struct {
	Code  VerdictCode
	Chain string // Jump and Goto only
}

// VerdictCode is a kind of verdict.
type VerdictCode int32

// The verdicts.
const (
	Drop   VerdictCode = 0
	Accept VerdictCode = 1
	Jump   VerdictCode = -3
	Goto   VerdictCode = -4
	Return VerdictCode = -5
)
