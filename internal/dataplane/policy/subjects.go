package policy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// subject stands for the pods that the same policies isolate in one direction, and that have the same named ports.
type subject struct {
	id     uint32
	text   string
	sides  []*side // each must allow a connection; there are two while its pods change their policies
	grants map[*class]*list
	users  int
}

func (s *subject) number() uint32 {
	if s == nil {
		return 0
	}
	return s.id
}

// side has the rules of some policies in one direction.
type side struct {
	policies []*policy
	server   *netpol.Pod       // has the named ports; nil for egress, where the peer has them
	rules    map[*term][]*rule // those without peers are at nil
}

// rule is a rule of a policy, without its peers.
type rule struct {
	of    *policy
	ports []model.PolicyPort
}

// ports returns the ports that the subject opens for a class, or for anyone if that is nil, and the rules that do so.
func (s *subject) ports(c *class) (open ports, by set[*rule]) {
	open, by = allPorts(), set[*rule]{}
	for _, side := range s.sides {
		server := side.server
		terms := []*term{nil}
		rules := set[*rule]{}
		if c != nil {
			server = cmp.Or(server, c.server)
			terms = append(terms, c.terms...)
		}

		for _, t := range terms {
			for _, r := range side.rules[t] {
				rules.add(r)
			}
		}

		var own ports
		for r := range rules {
			own = own.with(r.ports, server)
			by.add(r)
		}
		open = open.and(own.merged())
	}
	return open, by
}

// subjects makes each subject once.
type subjects struct {
	out    *output
	peers  *peers
	grants *grants
	all    map[string]*subject
	unused set[*subject]
}

// of returns the subject of a pod that some policies select; nil if none of them isolates it in this direction.
func (x *subjects) of(d netpol.Direction, selecting set[*policy], pod *netpol.Pod) *subject {
	var policies []*policy
	var ids []uint32
	for p := range selecting {
		if _, isolates := d.Rules(*p.NetworkPolicy); isolates {
			policies = append(policies, p)
			ids = append(ids, p.id)
		}
	}

	if len(policies) == 0 {
		return nil
	}

	slices.Sort(ids)
	if d == netpol.Egress {
		pod = nil
	}

	text := fmt.Sprint(d, ids, namedPorts(pod))
	if s := x.all[text]; s != nil {
		return s
	}
	return x.create(text, x.side(d, policies, pod))
}

func (x *subjects) side(d netpol.Direction, policies []*policy, server *netpol.Pod) *side {
	s := &side{policies: policies, server: server, rules: map[*term][]*rule{}}
	for _, p := range policies {
		rules, _ := d.Rules(*p.NetworkPolicy)
		for _, r := range rules {
			x.out.spend(p, memberWork*len(r.Peers))
			if x.out.work > maxWork {
				break
			}

			own := &rule{p, r.Ports}
			if len(r.Peers) == 0 {
				s.rules[nil] = append(s.rules[nil], own)
				if server == nil && slices.ContainsFunc(r.Ports, func(p model.PolicyPort) bool { return p.Name != "" }) {
					r.Peers = []model.PolicyPeer{{Namespaces: new(model.Selector)}} // any pod may have the name
				}
			}

			for _, peer := range r.Peers {
				t := x.peers.term(peer, p)
				s.rules[t] = append(s.rules[t], own)
			}
		}
	}
	return s
}

// terms yields the terms of the subject, some of them twice.
func (s *subject) terms(yield func(*term) bool) {
	for _, side := range s.sides {
		for t := range side.rules {
			if t != nil && !yield(t) {
				return
			}
		}
	}
}

// both returns the subject that allows only what two others allow.
func (x *subjects) both(a, b *subject) *subject {
	switch {
	case a == nil || a == b:
		return b
	case b == nil:
		return a
	}
	text := fmt.Sprint(a.id, "&", b.id)
	if s := x.all[text]; s != nil {
		return s
	}
	return x.create(text, slices.Concat(a.sides, b.sides)...)
}

func (x *subjects) create(text string, sides ...*side) *subject {
	s := &subject{id: x.out.newID(), text: text, sides: sides, grants: map[*class]*list{}}
	x.all[text] = s
	x.grants.add(s, nil)
	classes := set[*class]{}
	for t := range s.terms {
		t.subjects.add(s)
		x.out.spend(t.owner, memberWork+len(t.classes))
		if !x.out.full() {
			maps.Copy(classes, t.classes)
		}
	}

	for c := range classes {
		x.grants.add(s, c)
	}
	return s
}

func (x *subjects) use(both pair, by int) {
	for _, s := range both {
		if s == nil {
			continue
		}
		s.users += by
		if s.users == 0 {
			x.unused.add(s)
		}
	}
}

func (x *subjects) reap() {
	for s := range x.unused {
		if s.users > 0 {
			continue
		}
		delete(x.all, s.text)
		for c := range s.grants {
			x.grants.remove(s, c)
		}
		for t := range s.terms {
			if _, uses := t.subjects[s]; uses {
				x.peers.release(t, s)
			}
		}
	}
	x.unused = set[*subject]{}
}
