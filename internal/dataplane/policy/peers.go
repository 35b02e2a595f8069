package policy

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// peerAddress is an address that policy rules can match: a pod's IP, a prefix from an ipBlock, or both.
type peerAddress struct {
	prefix      netip.Prefix
	member      *Member
	ipBlockRefs int // number of ipBlocks that need this prefix
	class       *peerClass

	hasPodElement bool // the address is a pod's IP, with an element in PodSubjectMap
	subjects      subjectPair
}

func (a *peerAddress) asEndpoint() netpol.Endpoint {
	e := netpol.Endpoint{AddrRange: a.prefix, AssumeOutsideNarrowerCIDRs: true}
	if a.member != nil {
		e.Pod = a.member.Pod
		e.Aliases = a.member.OtherPods
	}
	return e
}

// indexKeys returns a key for each prefix that contains the address, and for each label of its pods and their
// namespaces.
func (a *peerAddress) indexKeys() (keys []string) {
	for bits := 0; bits <= a.prefix.Bits(); bits += PrefixStride {
		keys = append(keys, prefixIndexKey(a.prefix.Addr(), bits))
	}
	if m := a.member; m != nil {
		for _, pod := range append([]*netpol.Pod{m.Pod}, m.OtherPods...) {
			keys = slices.Concat(keys, labelKeys(pod.Namespace, pod.Labels.Known),
				labelKeys(scopeAnyNamespacePods, pod.Labels.Known),
				// Skip the first key, which matches any namespace. Such selectors are indexed by their pod labels.
				labelKeys(scopeNamespaceLabels, pod.NamespaceLabels.Known)[1:])
		}
	}
	return keys
}

func (a *peerAddress) podElement() Element {
	return Element{
		Set:   PodSubjectMap,
		Addrs: a.prefix,
		Value: [2]uint32{a.subjects[0].idOrZero(), a.subjects[1].idOrZero()},
	}
}

func (a *peerAddress) peerElement() Element {
	return Element{Set: PeerClassMap, Addrs: a.prefix, Value: [2]uint32{a.class.id}}
}

// peerTerm is one entry in the "from" or "to" list of a NetworkPolicy rule. Equal entries of different policies share
// one peerTerm.
type peerTerm struct {
	id          uint32
	key         string
	peer        model.PolicyPeer
	firstPolicy *policy // the first policy with this peer; it is charged for the term's cost
	indexKeys   []string
	subjects    set[*subject]
	classes     set[*peerClass]
}

// peerClass is a group of addresses that policies cannot tell apart: they match the same peers of all rules, and have
// the same named ports.
type peerClass struct {
	id           uint32
	key          string
	terms        []*peerTerm
	namedPortPod *netpol.Pod // a pod of the class, used to resolve named ports
	refCount     int
}

// peerTable assigns each address to its class, and updates the classes when members or terms change.
type peerTable struct {
	builder        *stepBuilder
	grants         *grantTable
	addresses      map[netip.Prefix]*peerAddress
	addressIndex   index[*peerAddress]
	terms          map[string]*peerTerm
	termIndex      index[*peerTerm]
	classes        map[string]*peerClass
	staleAddresses set[*peerAddress] // addresses whose class must be recomputed
	unusedClasses  set[*peerClass]
}

func newPeerTable(builder *stepBuilder, g *grantTable) *peerTable {
	return &peerTable{
		builder:        builder,
		grants:         g,
		addresses:      map[netip.Prefix]*peerAddress{},
		addressIndex:   index[*peerAddress]{},
		terms:          map[string]*peerTerm{},
		termIndex:      index[*peerTerm]{},
		classes:        map[string]*peerClass{},
		staleAddresses: set[*peerAddress]{},
		unusedClasses:  set[*peerClass]{},
	}
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func (p *peerTable) lookupAddr(a netip.Addr) *peerAddress { return p.addresses[hostPrefix(a)] }

// updateAddress calls change on the entry for prefix, and creates the entry if necessary. It queues the entry for
// reclassifyStale, which recomputes its class or deletes it if it is unused.
func (p *peerTable) updateAddress(prefix netip.Prefix, change func(*peerAddress)) *peerAddress {
	a := p.addresses[prefix]
	if a == nil {
		a = &peerAddress{prefix: prefix}
		p.addresses[prefix] = a
	} else {
		p.addressIndex.remove(a.indexKeys(), a)
	}

	change(a)
	p.addressIndex.add(a.indexKeys(), a)
	p.staleAddresses.add(a)
	return a
}

func (p *peerTable) setMember(addr netip.Addr, m *Member) *peerAddress {
	return p.updateAddress(hostPrefix(addr), func(a *peerAddress) { a.member = m })
}

// getOrCreateTerm returns the shared term for a peer in a rule of the policy owner.
func (p *peerTable) getOrCreateTerm(peer model.PolicyPeer, owner *policy) *peerTerm {
	// The key includes the policy's namespace only for a plain pod selector, whose meaning depends on that namespace.
	key := fmt.Sprintf("%s %#v", owner.Namespace, peer.Pods)
	if peer.CIDR.IsValid() {
		key = fmt.Sprint(peer.CIDR, peer.Except)
	} else if peer.Namespaces != nil {
		key = fmt.Sprintf("%#v %#v", *peer.Namespaces, peer.Pods)
	}

	if t := p.terms[key]; t != nil {
		return t
	}

	countEntries := func(key string) int { return len(p.addressIndex[key]) + len(p.termIndex[key]) }
	t := &peerTerm{
		id:          p.builder.newID(),
		key:         key,
		peer:        peer,
		firstPolicy: owner,
		indexKeys:   selectorKeys(peer, owner.Namespace, countEntries),
		subjects:    set[*subject]{},
		classes:     set[*peerClass]{},
	}

	p.terms[key] = t
	p.termIndex.add(t.indexKeys, t)
	p.applyTermChange(t, 1)
	owner.elementCount += countAlignedPrefixes(peer)
	return t
}

// releaseTerm records that subject s no longer uses term t. It deletes the term if no other subject does.
func (p *peerTable) releaseTerm(t *peerTerm, s *subject) {
	delete(t.subjects, s)
	if len(t.subjects) == 0 {
		delete(p.terms, t.key)
		p.termIndex.remove(t.indexKeys, t)
		p.applyTermChange(t, -1)
	}
}

// applyTermChange updates the addresses after a policy peer was added (delta 1) or removed (delta -1). It adds or
// releases the peer's ipBlock prefixes, and queues every address that the peer matches for reclassifyStale.
func (p *peerTable) applyTermChange(t *peerTerm, delta int) {
	if p.builder.isOverLimit() {
		return
	}

	for prefix := range alignedPrefixes(t.peer) {
		p.updateAddress(prefix, func(a *peerAddress) { a.ipBlockRefs += delta })
		p.builder.elementCount += delta
	}

	for a := range p.addressIndex.itemsWithKeys(t.indexKeys) {
		if p.termMatches(t, a) {
			p.staleAddresses.add(a)
		}
	}
}

// termMatches reports whether a policy peer matches an address. Each call counts toward maxWorkUnits. Once the plan is
// over its limits, the result is always false.
func (p *peerTable) termMatches(t *peerTerm, a *peerAddress) bool {
	p.builder.chargeWork(t.firstPolicy, 1+len(t.peer.Except))
	return !p.builder.isOverLimit() && a.asEndpoint().MatchesPeer(t.peer, t.firstPolicy.Namespace) == netpol.Yes
}

// alignedPrefixes yields the CIDR of an ipBlock and its exceptions, split into prefixes whose length is a multiple of
// PrefixStride.
func alignedPrefixes(peer model.PolicyPeer) iter.Seq[netip.Prefix] {
	return func(yield func(netip.Prefix) bool) {
		if !peer.CIDR.IsValid() {
			return
		}

		for _, r := range append([]netip.Prefix{peer.CIDR}, peer.Except...) {
			// Round the length up to the next multiple of PrefixStride. For example, a /22 becomes four /24s.
			extraBits := -r.Bits() & (PrefixStride - 1)
			bytes := r.Masked().Addr().AsSlice()
			for i := range 1 << extraBits {
				if i > 0 {
					// Advance to the next prefix, as from 10.0.0.0/24 to 10.0.1.0/24.
					bytes[r.Bits()/8]++
				}
				addr, _ := netip.AddrFromSlice(bytes)
				if !yield(netip.PrefixFrom(addr, r.Bits()+extraBits)) {
					return
				}
			}
		}
	}
}

func countAlignedPrefixes(peer model.PolicyPeer) (n int) {
	for _, r := range append([]netip.Prefix{peer.CIDR}, peer.Except...) {
		if r.IsValid() {
			n += 1 << (-r.Bits() & (PrefixStride - 1))
		}
	}
	return n
}

// reclassifyStale recomputes the class of each stale address, and deletes addresses that nothing refers to.
func (p *peerTable) reclassifyStale() {
	if len(p.staleAddresses) == 0 {
		return
	}

	for a := range p.staleAddresses {
		if p.builder.isOverLimit() {
			return
		}

		// Delete the address if it is no longer a pod's IP or part of an ipBlock.
		var next *peerClass
		if a.member != nil || a.ipBlockRefs > 0 {
			next = p.classOf(a)
		} else {
			p.addressIndex.remove(a.indexKeys(), a)
			delete(p.addresses, a.prefix)
		}

		if next == a.class {
			continue
		}

		// Move the address to its new class. If the old class is now empty, Reap deletes it later.
		if a.class != nil {
			p.builder.removeElement(a.peerElement())
			a.class.refCount--
			if a.class.refCount == 0 {
				p.unusedClasses.add(a.class)
			}
		}

		a.class = next
		if next != nil {
			next.refCount++
			p.builder.addElement(a.peerElement())
		}
	}
	p.staleAddresses = set[*peerAddress]{}
}

// classOf returns the class that an address belongs to. For a new class, it also records which ports each isolated pod
// allows for that class.
func (p *peerTable) classOf(a *peerAddress) *peerClass {
	// Find the terms that match the address. The index may yield a term twice, so remove duplicates.
	var terms []*peerTerm
	for t := range p.termIndex.itemsWithKeys(a.indexKeys()) {
		if p.termMatches(t, a) {
			terms = append(terms, t)
		}
	}
	slices.SortFunc(terms, func(a, b *peerTerm) int { return int(a.id) - int(b.id) })
	terms = slices.Compact(terms)

	// A class is identified by its named ports and the IDs of its terms. Addresses that match no term share one class.
	namedPortPod := a.asEndpoint().Pod
	var key []byte
	if len(terms) > 0 {
		key = []byte(namedPortsKey(namedPortPod))
	}
	for _, t := range terms {
		key = binary.BigEndian.AppendUint32(key, t.id)
	}

	if c := p.classes[string(key)]; c != nil {
		return c
	}

	c := &peerClass{id: p.builder.newID(), key: string(key), terms: terms, namedPortPod: namedPortPod}
	p.classes[c.key] = c

	// Add the allowed ports for the new class to every group of pods whose rules match it.
	subjects := set[*subject]{}
	for _, t := range terms {
		t.classes.add(c)
		maps.Copy(subjects, t.subjects)
		p.builder.chargeWork(t.firstPolicy, workUnitsPerSetEntry+len(t.subjects))
	}
	for s := range subjects {
		p.grants.addGrant(s, c)
	}
	return c
}

// namedPortsKey returns a key that is equal for pods with the same named ports. It ends with a character that no port
// name contains, so that more data can be appended.
func namedPortsKey(pod *netpol.Pod) (key string) {
	if pod != nil {
		for _, port := range pod.Ports {
			if port.Name != "" {
				key += fmt.Sprintf("%s %d %d,", port.Name, port.Protocol, port.Port)
			}
		}
	}
	return key + ";"
}

// removeUnused deletes the classes that no address belongs to, along with their grants.
func (p *peerTable) removeUnused() {
	for c := range p.unusedClasses {
		if c.refCount > 0 {
			continue
		}
		delete(p.classes, c.key)
		for _, t := range c.terms {
			delete(t.classes, c)
			for s := range t.subjects {
				p.grants.removeGrant(s, c)
			}
		}
	}
	p.unusedClasses = set[*peerClass]{}
}
