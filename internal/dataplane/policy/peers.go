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

// address is an element of Peer: the address of a member, a part of an ipBlock, or both.
type address struct {
	prefix netip.Prefix
	member *Member
	blocks int // how often terms need it
	class  *class

	isPod    bool // it has an element in Pod too
	subjects pair
}

func (a *address) end() netpol.Endpoint {
	e := netpol.Endpoint{Addrs: a.prefix, OutsideNarrowerBlocks: true}
	if a.member != nil {
		e.Pod = a.member.Pod
		e.Aliases = a.member.OtherPods
	}
	return e
}

func (a *address) keys() (keys []string) {
	for bits := 0; bits <= a.prefix.Bits(); bits += PrefixStride {
		keys = append(keys, rangeKey(a.prefix.Addr(), bits))
	}
	if m := a.member; m != nil {
		for _, pod := range append([]*netpol.Pod{m.Pod}, m.OtherPods...) {
			keys = slices.Concat(keys, labelKeys(pod.Namespace, pod.Labels.Known), labelKeys(anywhere, pod.Labels.Known),
				labelKeys(ofNamespace, pod.NamespaceLabels.Known)[1:])
		}
	}
	return keys
}

func (a *address) podElement() Element {
	return Element{Set: SetPod, Addrs: a.prefix, Value: [2]uint32{a.subjects[0].number(), a.subjects[1].number()}}
}

func (a *address) peerElement() Element {
	return Element{Set: SetPeer, Addrs: a.prefix, Value: [2]uint32{a.class.id}}
}

// term is a peer in the rules of some subjects.
type term struct {
	id       uint32
	text     string
	peer     model.PolicyPeer
	owner    *policy // the first that has needed it
	keys     []string
	subjects set[*subject]
	classes  set[*class]
}

// class stands for the addresses that match the same terms, and have the same named ports.
type class struct {
	id     uint32
	text   string
	terms  []*term
	server *netpol.Pod // has the named ports
	users  int
}

// peers keeps each address in its class.
type peers struct {
	out       *output
	grants    *grants
	addresses map[netip.Prefix]*address
	index     index[*address]
	terms     map[string]*term
	termIndex index[*term]
	classes   map[string]*class
	stale     set[*address] // their class may be wrong
	unused    set[*class]
}

func newPeers(out *output, g *grants) *peers {
	return &peers{
		out:       out,
		grants:    g,
		addresses: map[netip.Prefix]*address{},
		index:     index[*address]{},
		terms:     map[string]*term{},
		termIndex: index[*term]{},
		classes:   map[string]*class{},
		stale:     set[*address]{},
		unused:    set[*class]{},
	}
}

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func (p *peers) at(a netip.Addr) *address { return p.addresses[single(a)] }

// edit changes an address, which it creates if necessary. classify removes those that nothing needs.
func (p *peers) edit(prefix netip.Prefix, change func(*address)) *address {
	a := p.addresses[prefix]
	if a == nil {
		a = &address{prefix: prefix}
		p.addresses[prefix] = a
	} else {
		p.index.remove(a.keys(), a)
	}
	change(a)
	p.index.add(a.keys(), a)
	p.stale.add(a)
	return a
}

func (p *peers) setMember(addr netip.Addr, m *Member) *address {
	return p.edit(single(addr), func(a *address) { a.member = m })
}

// term returns the term for a peer of a policy. Equal peers of different policies share one.
func (p *peers) term(peer model.PolicyPeer, of *policy) *term {
	text := fmt.Sprintf("%s %#v", of.Namespace, peer.Pods)
	if peer.CIDR.IsValid() {
		text = fmt.Sprint(peer.CIDR, peer.Except)
	} else if peer.Namespaces != nil {
		text = fmt.Sprintf("%#v %#v", *peer.Namespaces, peer.Pods)
	}

	t := p.terms[text]
	if t == nil {
		t = &term{
			id:       p.out.newID(),
			text:     text,
			peer:     peer,
			owner:    of,
			subjects: set[*subject]{},
			classes:  set[*class]{},
		}

		t.keys = selectorKeys(peer, of.Namespace,
			func(key string) int { return len(p.index[key]) + len(p.termIndex[key]) })
		p.terms[text] = t
		p.termIndex.add(t.keys, t)
		p.count(t, 1)
		of.cost += countPieces(peer)
	}
	return t
}

// release removes a subject from the users of a term.
func (p *peers) release(t *term, s *subject) {
	delete(t.subjects, s)
	if len(t.subjects) == 0 {
		delete(p.terms, t.text)
		p.termIndex.remove(t.keys, t)
		p.count(t, -1)
	}
}

// count follows a term that has come or gone.
func (p *peers) count(t *term, by int) {
	if p.out.full() {
		return
	}
	for prefix := range pieces(t.peer) {
		p.edit(prefix, func(a *address) { a.blocks += by })
		p.out.size += by
	}
	for a := range p.index.under(t.keys) {
		if p.matches(t, a) {
			p.stale.add(a)
		}
	}
}

func (p *peers) matches(t *term, a *address) bool {
	p.out.spend(t.owner, 1+len(t.peer.Except))
	return !p.out.full() && a.end().MatchesPeer(t.peer, t.owner.Namespace) == netpol.Yes
}

// pieces yields the ranges of an ipBlock and of its exceptions, divided into ranges that Peer can have.
func pieces(peer model.PolicyPeer) iter.Seq[netip.Prefix] {
	return func(yield func(netip.Prefix) bool) {
		if !peer.CIDR.IsValid() {
			return
		}

		for _, r := range append([]netip.Prefix{peer.CIDR}, peer.Except...) {
			free := -r.Bits() & (PrefixStride - 1)
			bytes := r.Masked().Addr().AsSlice()
			for i := range 1 << free {
				if i > 0 {
					bytes[r.Bits()/8]++
				}
				if a, _ := netip.AddrFromSlice(bytes); !yield(netip.PrefixFrom(a, r.Bits()+free)) {
					return
				}
			}
		}
	}
}

func countPieces(peer model.PolicyPeer) (n int) {
	for _, r := range append([]netip.Prefix{peer.CIDR}, peer.Except...) {
		if r.IsValid() {
			n += 1 << (-r.Bits() & (PrefixStride - 1))
		}
	}
	return n
}

// classify gives the stale addresses their classes.
func (p *peers) classify() {
	if len(p.stale) == 0 {
		return
	}

	for a := range p.stale {
		if p.out.full() {
			return
		}

		var next *class
		if a.member != nil || a.blocks > 0 {
			next = p.classOf(a)
		} else {
			p.index.remove(a.keys(), a)
			delete(p.addresses, a.prefix)
		}

		if next == a.class {
			continue
		}

		if a.class != nil {
			p.out.remove(a.peerElement())
			a.class.users--
			if a.class.users == 0 {
				p.unused.add(a.class)
			}
		}

		a.class = next
		if next != nil {
			next.users++
			p.out.add(a.peerElement())
		}
	}
	p.stale = set[*address]{}
}

func (p *peers) classOf(a *address) *class {
	var terms []*term
	for t := range p.termIndex.under(a.keys()) {
		if p.matches(t, a) {
			terms = append(terms, t)
		}
	}

	slices.SortFunc(terms, func(a, b *term) int { return int(a.id) - int(b.id) })
	terms = slices.Compact(terms)
	server := a.end().Pod
	text := []byte(nil)
	if len(terms) > 0 {
		text = []byte(namedPorts(server))
	}

	for _, t := range terms {
		text = binary.BigEndian.AppendUint32(text, t.id)
	}

	c := p.classes[string(text)]
	if c == nil {
		c = &class{id: p.out.newID(), text: string(text), terms: terms, server: server}
		p.classes[c.text] = c
		subjects := set[*subject]{}
		for _, t := range terms {
			t.classes.add(c)
			maps.Copy(subjects, t.subjects)
			p.out.spend(t.owner, memberWork+len(t.subjects))
		}
		for s := range subjects {
			p.grants.add(s, c)
		}
	}
	return c
}

// namedPorts is the same for pods that give the same numbers to names. It ends with a character that no name has.
func namedPorts(pod *netpol.Pod) (text string) {
	if pod != nil {
		for _, port := range pod.Ports {
			if port.Name != "" {
				text += fmt.Sprintf("%s %d %d,", port.Name, port.Protocol, port.Port)
			}
		}
	}
	return text + ";"
}

func (p *peers) reap() {
	for c := range p.unused {
		if c.users > 0 {
			continue
		}
		delete(p.classes, c.text)
		for _, t := range c.terms {
			delete(t.classes, c)
			for s := range t.subjects {
				p.grants.remove(s, c)
			}
		}
	}
	p.unused = set[*class]{}
}
