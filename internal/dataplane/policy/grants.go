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
	out   *stepBuilder
	lists map[string]*sharedPortList
}

func newGrantTable(out *stepBuilder) *grantTable {
	return &grantTable{out, map[string]*sharedPortList{}}
}

func grantElement(s *subject, c *class, l *sharedPortList) Element {
	e := Element{Set: SetGrant, Key: [2]uint32{s.id}, Value: [2]uint32{l.id}}
	if c != nil {
		e.Key[1] = c.id
	}
	return e
}

// add makes the grant of a subject for a class, or for anyone. A class that gets no more than anyone needs none.
func (g *grantTable) add(s *subject, c *class) {
	if s.grants[c] != nil || g.out.overLimit() {
		return
	}

	allowed, rules := s.allowedPorts(c)
	for r := range rules {
		g.out.chargeWork(r.owner, 1+len(r.ports))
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
	g.out.add(grantElement(s, c, list))
	g.out.size++
}

func (g *grantTable) internPortList(allowed portList) *sharedPortList {
	var key []byte
	for _, s := range allowed {
		key = binary.BigEndian.AppendUint64(key, uint64(s.first)<<32|uint64(s.last))
	}

	l := g.lists[string(key)]
	if l == nil {
		l = &sharedPortList{id: AllPorts, key: string(key), ports: allowed}
		if !slices.Equal(allowed, allPorts()) {
			l.id = g.out.newID()
		}
		g.lists[l.key] = l
		for e := range allowed.elements(l.id) {
			g.out.add(e)
			g.out.size++
		}
	}
	return l
}

func (g *grantTable) remove(s *subject, c *class) {
	l := s.grants[c]
	if l == nil {
		return
	}

	delete(s.grants, c)
	g.out.remove(grantElement(s, c, l))
	g.out.size--
	l.refCount--
	if l.refCount == 0 {
		delete(g.lists, l.key)
		for e := range l.ports.elements(l.id) {
			g.out.remove(e)
			g.out.size--
		}
	}
}
