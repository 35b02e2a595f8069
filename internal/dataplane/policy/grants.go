package policy

import (
	"encoding/binary"
	"slices"
)

// list has the ports of some grants.
type list struct {
	id    uint32
	text  string
	ports ports
	users int
}

// grants keeps the elements of Grant, and makes each list once.
type grants struct {
	out   *output
	lists map[string]*list
}

func newGrants(out *output) *grants { return &grants{out, map[string]*list{}} }

func grantElement(s *subject, c *class, l *list) Element {
	e := Element{Set: SetGrant, Key: [2]uint32{s.id}, Value: [2]uint32{l.id}}
	if c != nil {
		e.Key[1] = c.id
	}
	return e
}

// add makes the grant of a subject for a class, or for anyone. A class that gets no more than anyone needs none.
func (g *grants) add(s *subject, c *class) {
	if s.grants[c] != nil || g.out.full() {
		return
	}

	open, by := s.ports(c)
	for r := range by {
		g.out.spend(r.of, 1+len(r.ports))
	}

	if anyone := s.grants[nil]; len(open) == 0 || (anyone != nil && slices.Equal(anyone.ports, open)) {
		return
	}

	l := g.list(open)
	for r := range by {
		if l.users == 0 {
			r.of.cost += countPorts(r.ports)
		}
		if c == nil {
			r.of.cost++
		}
	}

	if c != nil { // the rarest term has made this class differ from the others
		slices.MinFunc(c.terms, func(a, b *term) int { return len(a.classes) - len(b.classes) }).owner.cost++
	}

	l.users++
	s.grants[c] = l
	g.out.add(grantElement(s, c, l))
	g.out.size++
}

func (g *grants) list(open ports) *list {
	var text []byte
	for _, s := range open {
		text = binary.BigEndian.AppendUint64(text, uint64(s.first)<<32|uint64(s.last))
	}

	l := g.lists[string(text)]
	if l == nil {
		l = &list{id: AllPorts, text: string(text), ports: open}
		if !slices.Equal(open, allPorts()) {
			l.id = g.out.newID()
		}
		g.lists[l.text] = l
		for e := range open.elements(l.id) {
			g.out.add(e)
			g.out.size++
		}
	}
	return l
}

func (g *grants) remove(s *subject, c *class) {
	l := s.grants[c]
	if l == nil {
		return
	}

	delete(s.grants, c)
	g.out.remove(grantElement(s, c, l))
	g.out.size--
	l.users--
	if l.users == 0 {
		delete(g.lists, l.text)
		for e := range l.ports.elements(l.id) {
			g.out.remove(e)
			g.out.size--
		}
	}
}
