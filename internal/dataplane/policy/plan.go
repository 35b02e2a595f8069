// Package policy plans the set elements with which nodes enforce NetworkPolicies. Package netpol reads the policies.
//
// The rules are fixed, and all nodes get the same elements:
//
//	pod    address of a pod   -> its subject in each direction; 0: not isolated
//	peer   range of addresses -> class; the narrowest range counts
//	grant  subject and class  -> list of ports; class 0 stands for anyone
//	port   list, protocol and port
//	page   the same for 256 ports at once
//
// A subject stands for the pods that the same policies select. A term is a peer in the rules of a subject. A class
// stands for the addresses that match the same terms. So one more replica costs two elements, however many policies
// there are.
//
// The meaning of an id never changes, and an unused id stays until Reap. A packet that reads some elements before a
// change and others after it therefore gets the old or the new verdict.
package policy

import (
	"net/netip"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// Member is the pod, or the stand-in, at an address. It is immutable.
type Member struct {
	Name          string // for users
	Pod           *netpol.Pod
	OtherPods     []*netpol.Pod // see netpol.Endpoint
	IsPlaceholder bool          // no policy applies to it
}

// Changes replace policies and members. nil deletes one.
type Changes struct {
	Policies map[model.ObjectName]*model.NetworkPolicy
	Members  map[netip.Addr]*Member
}

// Plan follows the policies and members. The work is proportional to the change. Only one goroutine may use it.
type Plan struct {
	builder     *stepBuilder
	policies    map[model.ObjectName]*policy
	policyIndex index[*policy]
	peers       *peerTable
	subjects    *subjectTable
}

// policy is one version of a NetworkPolicy.
type policy struct {
	*model.NetworkPolicy
	id           uint32
	indexKeys    []string
	elementCount int // elements that were made for it
	work         int // that was spent on it
}

// New returns a Plan without policies and members.
func New() *Plan {
	builder := &stepBuilder{lastID: AllPorts}
	grants := newGrantTable(builder)
	peers := newPeerTable(builder, grants)
	return &Plan{
		builder:     builder,
		policies:    map[model.ObjectName]*policy{},
		policyIndex: index[*policy]{},
		peers:       peers,
		subjects:    &subjectTable{builder: builder, peers: peers, grants: grants, byKey: map[string]*subject{}, unused: set[*subject]{}},
	}
}

// Update returns the steps that lead to the new plan. All nodes must finish a step before any begins the next. The
// egress and the ingress of a connection may be on different nodes, so a pod first gets only what both its old and its
// new policies allow.
func (p *Plan) Update(changes Changes) (steps []Step, err error) {
	p.builder.work = 0
	finishStep := func() {
		p.peers.reclassifyStale()
		if len(p.builder.step) > 0 {
			steps = append(steps, p.builder.takeStep())
		}
	}

	// Nothing that exists changes its verdict in the first step.
	affected := p.setPolicies(changes.Policies)
	for addr, m := range changes.Members {
		if a := p.peers.lookupAddr(addr); a != nil && a.member != nil {
			affected[a] = m
		} else if m != nil {
			a = p.peers.setMember(addr, m)
			p.setSubjects(a, p.subjectsOf(m))
		}
	}

	finalSubjects := map[*address]subjectPair{}
	for a, m := range affected {
		if m != nil {
			finalSubjects[a] = p.subjectsOf(m)
		}
	}

	finishStep()
	for a, to := range finalSubjects {
		p.setSubjects(a, subjectPair{p.subjects.intersect(a.subjects[0], to[0]), p.subjects.intersect(a.subjects[1], to[1])})
	}

	finishStep()
	for a, m := range affected {
		if m == nil {
			p.removePod(a)
		}
		if m != a.member {
			p.peers.setMember(a.prefix.Addr(), m)
		}
	}

	finishStep()
	for a, to := range finalSubjects {
		p.setSubjects(a, to)
	}

	finishStep()
	if p.builder.overLimit() {
		return nil, ErrTooLarge
	}
	return steps, nil
}

// setPolicies returns the members that the old or the new versions select.
func (p *Plan) setPolicies(changed map[model.ObjectName]*model.NetworkPolicy) map[*address]*Member {
	affected := map[*address]*Member{}
	markSelected := func(pol *policy) {
		for a := range p.peers.addressIndex.itemsWithKeys(pol.indexKeys) {
			if affected[a] == nil && pol.selectsMember(a.member) {
				affected[a] = a.member
			}
		}
	}

	for name, spec := range changed {
		if old := p.policies[name]; old != nil {
			markSelected(old)
			p.policyIndex.remove(old.indexKeys, old)
			delete(p.policies, name)
		}
		if spec != nil {
			next := &policy{NetworkPolicy: spec, id: p.builder.newID()}
			next.indexKeys = selectorKeys(model.PolicyPeer{Pods: spec.Pods}, spec.Namespace,
				func(key string) int { return len(p.policyIndex[key]) + len(p.peers.addressIndex[key]) })
			p.policyIndex.add(next.indexKeys, next)
			p.policies[name] = next
			markSelected(next)
		}
	}
	return affected
}

func (p *policy) selectsMember(m *Member) bool {
	return !m.IsPlaceholder && netpol.Endpoint{Pod: m.Pod}.SelectedBy(*p.NetworkPolicy) == netpol.Yes
}

// subjectPair has the subjects of a pod, in the order of netpol.Directions. nil: the pod is not isolated.
type subjectPair [2]*subject

func (p subjectPair) forDirection(d netpol.Direction) *subject {
	if d == netpol.Egress {
		return p[0]
	}
	return p[1]
}

func (p *Plan) subjectsOf(m *Member) (subjects subjectPair) {
	selecting := set[*policy]{}
	for candidate := range p.policyIndex.itemsWithKeys(labelKeys(m.Pod.Namespace, m.Pod.Labels.Known)) {
		if candidate.selectsMember(m) {
			selecting.add(candidate)
		}
	}
	for i, d := range netpol.Directions() {
		subjects[i] = p.subjects.subjectFor(d, selecting, m.Pod)
	}
	return subjects
}

func (p *Plan) setSubjects(a *address, to subjectPair) {
	if (a.isPod && a.subjects == to) || a.member.IsPlaceholder {
		return
	}
	p.removePod(a)
	a.isPod = true
	a.subjects = to
	p.subjects.addRefs(to, 1)
	p.builder.addElement(a.podElement())
}

func (p *Plan) removePod(a *address) {
	if a.isPod {
		p.builder.removeElement(a.podElement())
		p.subjects.addRefs(a.subjects, -1)
		a.isPod = false
		a.subjects = subjectPair{}
	}
}

// HasUnused reports whether Reap has work to do.
func (p *Plan) HasUnused() bool { return len(p.subjects.unused)+len(p.peers.unused) > 0 }

// Reap removes the unused ids. No packet may still be under way that has seen an element from before the last step.
func (p *Plan) Reap() ([]Step, error) {
	p.builder.work = 0
	p.peers.removeUnused()
	p.subjects.removeUnused()
	p.peers.reclassifyStale()
	if p.builder.overLimit() {
		return nil, ErrTooLarge
	}
	return []Step{p.builder.takeStep()}, nil
}
