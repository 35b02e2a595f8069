package policy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// subject is a group of pods that are isolated by the same policies in one direction, and have the same named ports.
type subject struct {
	id       uint32
	key      string
	ruleSets []*ruleSet // every set must allow a connection; a policy change briefly needs two
	grants   map[*peerClass]*sharedPortList
	refCount int
}

func (s *subject) idOrZero() uint32 {
	if s == nil {
		return 0
	}
	return s.id
}

// ruleSet holds the rules of a group of policies for one direction.
type ruleSet struct {
	policies     []*policy
	namedPortPod *netpol.Pod           // the pod that defines the named ports; nil for egress
	rulesByTerm  map[*peerTerm][]*rule // rules without peers are under the nil key
}

// rule is a rule of a policy, without its peers.
type rule struct {
	owner *policy
	ports []model.PolicyPort
}

// allowedPorts returns the ports that the subject's policies allow for peers in class c, and the rules that match those
// peers. If c is nil, it considers only the rules that match every peer.
func (s *subject) allowedPorts(c *peerClass) (allowed portList, contributing set[*rule]) {
	// Start with all ports, and keep only those that every rule set allows.
	allowed = allPorts()
	contributing = set[*rule]{}
	for _, rs := range s.ruleSets {
		// Rules without peers match every class, and are stored under the key nil. A named port refers to the pod that
		// receives the connection: the isolated pod for ingress, and the peer for egress.
		namedPortPod := rs.namedPortPod
		terms := []*peerTerm{nil}
		rules := set[*rule]{}
		if c != nil {
			namedPortPod = cmp.Or(namedPortPod, c.namedPortPod)
			terms = append(terms, c.terms...)
		}

		for _, t := range terms {
			for _, r := range rs.rulesByTerm[t] {
				rules.add(r)
			}
		}

		var setPorts portList
		for r := range rules {
			setPorts = setPorts.appendRulePorts(r.ports, namedPortPod)
			contributing.add(r)
		}
		allowed = allowed.intersect(setPorts.sortAndMerge())
	}
	return allowed, contributing
}

// subjectTable deduplicates subjects and tracks which of them are unused.
type subjectTable struct {
	builder        *stepBuilder
	peers          *peerTable
	grants         *grantTable
	byKey          map[string]*subject
	unusedSubjects set[*subject]
}

// subjectFor returns the subject for a pod, given the policies that select it. It returns nil if none of them isolates
// the pod in direction d.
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
	// For egress, named ports refer to the peer, so the pod's own ports must not be part of the key.
	if d == netpol.Egress {
		pod = nil
	}

	key := fmt.Sprint(d, ids, namedPortsKey(pod))
	if s := st.byKey[key]; s != nil {
		return s
	}
	return st.newSubject(key, st.newRuleSet(d, policies, pod))
}

// newRuleSet collects the rules of policies for direction d, and creates a term for each of their peers.
func (st *subjectTable) newRuleSet(d netpol.Direction, policies []*policy, namedPortPod *netpol.Pod) *ruleSet {
	rs := &ruleSet{policies: policies, namedPortPod: namedPortPod, rulesByTerm: map[*peerTerm][]*rule{}}
	for _, p := range policies {
		rules, _ := d.Rules(*p.NetworkPolicy)
		for _, r := range rules {
			st.builder.chargeWork(p, workUnitsPerSetEntry*len(r.Peers))
			// Give up early; Update then returns ErrTooLarge.
			if st.builder.workUnits > maxWorkUnits {
				break
			}

			planned := &rule{owner: p, ports: r.Ports}
			if len(r.Peers) == 0 {
				rs.rulesByTerm[nil] = append(rs.rulesByTerm[nil], planned)
				if namedPortPod == nil && slices.ContainsFunc(r.Ports, isNamedPort) {
					// This egress rule names a port. Any pod may define that name, so treat all pods as peers.
					r.Peers = []model.PolicyPeer{{Namespaces: new(model.Selector)}}
				}
			}

			for _, peer := range r.Peers {
				t := st.peers.getOrCreateTerm(peer, p)
				rs.rulesByTerm[t] = append(rs.rulesByTerm[t], planned)
			}
		}
	}
	return rs
}

func isNamedPort(p model.PolicyPort) bool { return p.Name != "" }

// allTerms yields the terms in the subject's rules. It may yield a term more than once.
func (s *subject) allTerms(yield func(*peerTerm) bool) {
	for _, rs := range s.ruleSets {
		for t := range rs.rulesByTerm {
			if t != nil && !yield(t) {
				return
			}
		}
	}
}

// intersect returns a subject that allows a connection only if both a and b allow it. A nil subject allows everything.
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

// newSubject creates a subject and computes the ports that it allows: once for all peers, and once for each class of
// peers that its rules match.
func (st *subjectTable) newSubject(key string, ruleSets ...*ruleSet) *subject {
	s := &subject{id: st.builder.newID(), key: key, ruleSets: ruleSets, grants: map[*peerClass]*sharedPortList{}}
	st.byKey[key] = s
	st.grants.addGrant(s, nil)

	classes := set[*peerClass]{}
	for t := range s.allTerms {
		t.subjects.add(s)
		st.builder.chargeWork(t.firstPolicy, workUnitsPerSetEntry+len(t.classes))
		if !st.builder.isOverLimit() {
			maps.Copy(classes, t.classes)
		}
	}

	for c := range classes {
		st.grants.addGrant(s, c)
	}
	return s
}

// addRefs adds delta to the reference count of both subjects. Subjects that reach zero are marked for removeUnused.
func (st *subjectTable) addRefs(subjects subjectPair, delta int) {
	for _, s := range subjects {
		if s == nil {
			continue
		}
		s.refCount += delta
		if s.refCount == 0 {
			st.unusedSubjects.add(s)
		}
	}
}

// removeUnused deletes the subjects that no pod belongs to any more, with their elements and their references to policy
// peers.
func (st *subjectTable) removeUnused() {
	for s := range st.unusedSubjects {
		if s.refCount > 0 {
			continue
		}

		delete(st.byKey, s.key)
		for c := range s.grants {
			st.grants.removeGrant(s, c)
		}
		for t := range s.allTerms {
			// allTerms may yield a term twice, but it must be released only once.
			if _, uses := t.subjects[s]; uses {
				st.peers.releaseTerm(t, s)
			}
		}
	}
	st.unusedSubjects = set[*subject]{}
}
