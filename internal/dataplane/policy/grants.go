package policy

import (
	"encoding/binary"
	"slices"
)

// sharedPortList has the ports of some grants.
type sharedPortList struct {
	id       uint32
	key      string
	ports    portList
	refCount int
}

// grantTable keeps the elements of Grant, and makes each list once.
type grantTable struct {
	builder *stepBuilder
	lists   map[string]*sharedPortList
}

func newGrantTable(builder *stepBuilder) *grantTable {
	return &grantTable{builder, map[string]*sharedPortList{}}
}

func grantElement(s *subject, c *class, l *sharedPortList) Element {
	e := Element{Set: SetGrant, Key: [2]uint32{s.id}, Value: [2]uint32{l.id}}
	if c != nil {
		e.Key[1] = c.id
	}
	return e
}

// addGrant makes the grant of a subject for a class, or for anyone. A class that gets no more than anyone needs none.
func (g *grantTable) addGrant(s *subject, c *class) {
	if s.grants[c] != nil || g.builder.overLimit() {
		return
	}

	allowed, rules := s.allowedPorts(c)
	for r := range rules {
		g.builder.chargeWork(r.owner, 1+len(r.ports))
	}

	if anyone := s.grants[nil]; len(allowed) == 0 || (anyone != nil && slices.Equal(anyone.ports, allowed)) {
		return
	}

	list := g.internPortList(allowed)
	for r := range rules {
		if list.refCount == 0 {
			r.owner.elementCount += countPortElements(r.ports)
		}
		if c == nil {
			r.owner.elementCount++
		}
	}

	if c != nil { // the rarest term has made this class differ from the others
		slices.MinFunc(c.terms, func(a, b *term) int { return len(a.classes) - len(b.classes) }).owner.elementCount++
	}

	list.refCount++
	s.grants[c] = list
	g.builder.addElement(grantElement(s, c, list))
	g.builder.elementCount++
}

func (g *grantTable) internPortList(allowed portList) *sharedPortList {
	var key []byte
	for _, s := range allowed {
		key = binary.BigEndian.AppendUint64(key, uint64(s.first)<<32|uint64(s.last))
	}

	list := g.lists[string(key)]
	if list == nil {
		list = &sharedPortList{id: AllPorts, key: string(key), ports: allowed}
		if !slices.Equal(allowed, allPorts()) {
			list.id = g.builder.newID()
		}
		g.lists[list.key] = list
		for e := range allowed.elements(list.id) {
			g.builder.addElement(e)
			g.builder.elementCount++
		}
	}
	return list
}

func (g *grantTable) removeGrant(s *subject, c *class) {
	list := s.grants[c]
	if list == nil {
		return
	}

	delete(s.grants, c)
	g.builder.removeElement(grantElement(s, c, list))
	g.builder.elementCount--
	list.refCount--
	if list.refCount == 0 {
		delete(g.lists, list.key)
		for e := range list.ports.elements(list.id) {
			g.builder.removeElement(e)
			g.builder.elementCount--
		}
	}
}
