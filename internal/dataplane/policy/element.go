package policy

import "net/netip"

// Set names one of the nftables sets that are described in the package documentation.
type Set string

// The sets that a Plan fills.
const (
	PodSubjectMap Set = "pod"
	PeerClassMap  Set = "peer"
	GrantMap      Set = "grant"
	PortSet       Set = "port"
	PortPageSet   Set = "page"
)

// AllPortsListID is the ID of the port list that allows every port of every protocol. That list needs no elements.
const AllPortsListID = 1

// PrefixStride keeps the number of lookups per packet small. The rules need one lookup for each possible prefix length,
// so ipBlocks are split into prefixes whose length is a multiple of it.
const PrefixStride = 8

// Element is an element of an nftables set or map. Elements of PodSubjectMap and PeerClassMap are keyed by Addrs, and
// belong to one IP family. All others are keyed by Key, and belong to both families. For PortSet and PortPageSet,
// Key[1] is protocol<<16 | port.
type Element struct {
	Set   Set
	Addrs netip.Prefix
	Key   [2]uint32
	Value [2]uint32
}

// Op adds or deletes an element.
type Op struct {
	Element
	Delete bool
}

// Step is a list of operations that must be applied in one transaction.
type Step []Op

// stepBuilder collects the operations of the next Step. It also allocates IDs and tracks the limits of the plan.
type stepBuilder struct {
	step         Step
	lastID       uint32
	elementCount int // counted against MaxElements
	workUnits    int // effort of the current Update or Reap, limited by maxWorkUnits
}

func (b *stepBuilder) newID() uint32 {
	b.lastID++
	return b.lastID
}

func (b *stepBuilder) addElement(e Element) {
	b.step = append(b.step, Op{Element: e})
}

func (b *stepBuilder) removeElement(e Element) {
	b.step = append(b.step, Op{Element: e, Delete: true})
}

// isOverLimit reports whether the plan has exceeded MaxElements or maxWorkUnits.
func (b *stepBuilder) isOverLimit() bool {
	return b.elementCount > MaxElements || b.workUnits > maxWorkUnits
}

func (b *stepBuilder) takeStep() Step {
	step := b.step
	b.step = nil
	return step
}

func (b *stepBuilder) chargeWork(p *policy, work int) {
	b.workUnits += work
	p.workUnits += work
}
