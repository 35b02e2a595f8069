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
	id       uint32
	key      string
	ruleSets []*ruleSet // each must allow a connection; there are two while its pods change their policies
	grants   map[*class]*sharedPortList
	refCount int
}

func (s *subject) idOrZero() uint32 {
	if s == nil {
		return 0
	}
	return s.id
}

// ruleSet has the rules of some policies in one direction.
type ruleSet struct {
	policies    []*policy
	server      *netpol.Pod       // has the named ports; nil for egress, where the peer has them
	rulesByTerm map[*term][]*rule // those without peers are at nil
}

// rule is a rule of a policy, without its peers.
type rule struct {
	owner *policy
	ports []model.PolicyPort
}

// allowedPorts returns the ports that the subject opens for a class, or for anyone if that is nil, and the rules that do so.
func (s *subject) allowedPorts(c *class) (allowed portList, contributing set[*rule]) {
	allowed, contributing = allPorts(), set[*rule]{}
	for _, rs := range s.ruleSets {
		server := rs.server
		terms := []*term{nil}
		rules := set[*rule]{}
		if c != nil {
			server = cmp.Or(server, c.server)
			terms = append(terms, c.terms...)
		}

		for _, t := range terms {
			for _, r := range rs.rulesByTerm[t] {
				rules.add(r)
			}
		}

		var setPorts portList
		for r := range rules {
			setPorts = setPorts.appendRulePorts(r.ports, server)
			contributing.add(r)
		}
		allowed = allowed.intersect(setPorts.sortAndMerge())
	}
	return allowed, contributing
}

// subjectTable makes each subject once.
type subjectTable struct {
	builder *stepBuilder
	peers   *peerTable
	grants  *grantTable
	byKey   map[string]*subject
	unused  set[*subject]
}

// subjectFor returns the subject of a pod that some policies select; nil if none of them isolates it in this direction.
func (st *subjectTable) subjectFor(d netpol.Direction, selecting set[*policy], pod *netpol.Pod) *subject {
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

	key := fmt.Sprint(d, ids, namedPortsKey(pod))
	if s := st.byKey[key]; s != nil {
		return s
	}
	return st.newSubject(key, st.newRuleSet(d, policies, pod))
}

func (st *subjectTable) newRuleSet(d netpol.Direction, policies []*policy, server *netpol.Pod) *ruleSet {
	rs := &ruleSet{policies: policies, server: server, rulesByTerm: map[*term][]*rule{}}
	for _, p := range policies {
		rules, _ := d.Rules(*p.NetworkPolicy)
		for _, r := range rules {
			st.builder.chargeWork(p, setEntryWork*len(r.Peers))
			if st.builder.work > maxWork {
				break
			}

			planned := &rule{p, r.Ports}
			if len(r.Peers) == 0 {
				rs.rulesByTerm[nil] = append(rs.rulesByTerm[nil], planned)
				if server == nil && slices.ContainsFunc(r.Ports, func(p model.PolicyPort) bool { return p.Name != "" }) {
					r.Peers = []model.PolicyPeer{{Namespaces: new(model.Selector)}} // any pod may have the name
				}
			}

			for _, peer := range r.Peers {
				t := st.peers.internTerm(peer, p)
				rs.rulesByTerm[t] = append(rs.rulesByTerm[t], planned)
			}
		}
	}
	return rs
}

// allTerms yields the terms of the subject, some of them twice.
func (s *subject) allTerms(yield func(*term) bool) {
	for _, rs := range s.ruleSets {
		for t := range rs.rulesByTerm {
			if t != nil && !yield(t) {
				return
			}
		}
	}
}

// intersect returns the subject that allows only what two others allow.
func (st *subjectTable) intersect(a, b *subject) *subject {
	switch {
	case a == nil || a == b:
		return b
	case b == nil:
		return a
	}
	key := fmt.Sprint(a.id, "&", b.id)
	if s := st.byKey[key]; s != nil {
		return s
	}
	return st.newSubject(key, slices.Concat(a.ruleSets, b.ruleSets)...)
}

func (st *subjectTable) newSubject(key string, ruleSets ...*ruleSet) *subject {
	s := &subject{id: st.builder.newID(), key: key, ruleSets: ruleSets, grants: map[*class]*sharedPortList{}}
	st.byKey[key] = s
	st.grants.addGrant(s, nil)
	classes := set[*class]{}
	for t := range s.allTerms {
		t.subjects.add(s)
		st.builder.chargeWork(t.owner, setEntryWork+len(t.classes))
		if !st.builder.overLimit() {
			maps.Copy(classes, t.classes)
		}
	}

	for c := range classes {
		st.grants.addGrant(s, c)
	}
	return s
}

func (st *subjectTable) addRefs(subjects subjectPair, delta int) {
	for _, s := range subjects {
		if s == nil {
			continue
		}
		s.refCount += delta
		if s.refCount == 0 {
			st.unused.add(s)
		}
	}
}

func (st *subjectTable) removeUnused() {
	for s := range st.unused {
		if s.refCount > 0 {
			continue
		}
		delete(st.byKey, s.key)
		for c := range s.grants {
			st.grants.removeGrant(s, c)
		}
		for t := range s.allTerms {
			if _, uses := t.subjects[s]; uses {
				st.peers.releaseTerm(t, s)
			}
		}
	}
	st.unused = set[*subject]{}
}
