package policy

import "net/netip"

// Set is one of the sets in the comment of the package.
type Set string

// The sets.
const (
	SetPod      Set = "pod"
	SetPeer     Set = "peer"
	SetGrant    Set = "grant"
	SetPort     Set = "port"
	SetPortPage Set = "page"
)

// AllPorts is the list that has every port of every protocol. It needs no elements.
const AllPorts = 1

// PrefixStride divides the lengths of all ranges in Peer, so that an address needs few lookups.
const PrefixStride = 8

// Element is an element of a set. Pod and Peer have Addrs as their key, and belong to one IP family. The others have
// Key, and belong to both. The second part of a key of Port and Page is the protocol, times 65536, plus the port.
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

// Step is one transaction.
type Step []Op

// stepBuilder collects the next step, and gives out ids.
type stepBuilder struct {
	step         Step
	lastID       uint32
	elementCount int // see MaxElements
	work         int // of the current Update or Reap; see maxWork
}

func (b *stepBuilder) newID() uint32 {
	b.lastID++
	return b.lastID
}

func (b *stepBuilder) addElement(e Element)    { b.step = append(b.step, Op{e, false}) }
func (b *stepBuilder) removeElement(e Element) { b.step = append(b.step, Op{e, true}) }
func (b *stepBuilder) overLimit() bool         { return b.elementCount > MaxElements || b.work > maxWork }

func (b *stepBuilder) takeStep() (s Step) {
	s = b.step
	b.step = nil
	return s
}

// chargeWork records work that a policy has caused.
func (b *stepBuilder) chargeWork(p *policy, work int) { b.work, p.work = b.work+work, p.work+work }
