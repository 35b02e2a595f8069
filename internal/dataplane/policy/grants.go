package policy

import (
	"encoding/binary"
	"slices"
)

// sharedPortList is a port list that is shared by all grants that allow the same ports.
type sharedPortList struct {
	id       uint32
	key      string
	ports    portList
	refCount int
}

// grantTable maintains the grants. A grant lists the ports that a group of isolated pods allows for one class of peers.
type grantTable struct {
	builder   *stepBuilder
	portLists map[string]*sharedPortList
}

func newGrantTable(builder *stepBuilder) *grantTable {
	return &grantTable{builder: builder, portLists: map[string]*sharedPortList{}}
}

// grantElement returns the GrantMap element that maps a subject and a class to a port list. A nil class means any peer.
func grantElement(s *subject, c *peerClass, l *sharedPortList) Element {
	e := Element{Set: GrantMap, Key: [2]uint32{s.id}, Value: [2]uint32{l.id}}
	if c != nil {
		e.Key[1] = c.id
	}
	return e
}

// addGrant records which ports the pods of subject s allow for the peers in class c, or for any peer if c is nil. It
// does nothing if the grant exists, or if the plan is over its limits.
func (g *grantTable) addGrant(s *subject, c *peerClass) {
	if s.grants[c] != nil || g.builder.isOverLimit() {
		return
	}

	allowed, rules := s.allowedPorts(c)
	for r := range rules {
		g.builder.chargeWork(r.owner, 1+len(r.ports))
	}

	// Skip the grant if it allows nothing, or only the ports that are already open to all peers.
	anyPeer := s.grants[nil]
	if len(allowed) == 0 || (anyPeer != nil && slices.Equal(anyPeer.ports, allowed)) {
		return
	}

	// Count the new elements toward the policies that cause them, so that LargestPolicies can find the expensive ones. A
	// shared port list is counted only when it is first used.
	list := g.getOrCreatePortList(allowed)
	for r := range rules {
		if list.refCount == 0 {
			r.owner.elementCount += countPortElements(r.ports)
		}
		if c == nil {
			r.owner.elementCount++
		}
	}

	if c != nil {
		// Count the grant toward the policy with the most specific peer, because that peer is why the class exists.
		rarest := slices.MinFunc(c.terms, func(a, b *peerTerm) int { return len(a.classes) - len(b.classes) })
		rarest.firstPolicy.elementCount++
	}

	list.refCount++
	s.grants[c] = list
	g.builder.addElement(grantElement(s, c, list))
	g.builder.elementCount++
}

// getOrCreatePortList returns the shared list for the allowed ports. If there is none yet, it creates the list and its
// elements.
func (g *grantTable) getOrCreatePortList(allowed portList) *sharedPortList {
	var key []byte
	for _, s := range allowed {
		key = binary.BigEndian.AppendUint64(key, uint64(s.first)<<32|uint64(s.last))
	}

	if list := g.portLists[string(key)]; list != nil {
		return list
	}

	// The list of all ports has a fixed ID, which the rules recognize without a lookup.
	list := &sharedPortList{id: AllPortsListID, key: string(key), ports: allowed}
	if !slices.Equal(allowed, allPorts()) {
		list.id = g.builder.newID()
	}
	g.portLists[list.key] = list

	for e := range allowed.elements(list.id) {
		g.builder.addElement(e)
		g.builder.elementCount++
	}
	return list
}

// removeGrant deletes the grant of subject s for class c, and also its port list if no other grant uses that.
func (g *grantTable) removeGrant(s *subject, c *peerClass) {
	list := s.grants[c]
	if list == nil {
		return
	}

	delete(s.grants, c)
	g.builder.removeElement(grantElement(s, c, list))
	g.builder.elementCount--

	list.refCount--
	if list.refCount == 0 {
		delete(g.portLists, list.key)
		for e := range list.ports.elements(list.id) {
			g.builder.removeElement(e)
			g.builder.elementCount--
		}
	}
}
