// Package policy computes the nftables set elements with which nodes enforce NetworkPolicies. Package netpol interprets
// the policies.
//
// The nftables rules are fixed, and all nodes get the same elements:
//
//	pod    pod address        -> its subject in each direction; 0 means not isolated
//	peer   address prefix     -> class; the longest prefix wins
//	grant  subject and class  -> port list; class 0 means any peer
//	port   port list, protocol and port
//	page   like port, for 256 ports at once
//
// A subject is a group of pods that the same policies select. A term is a peer in the rules of a subject. A class is a
// group of addresses that match the same terms. One more replica therefore costs two elements, however many policies
// there are.
//
// The meaning of an ID never changes, and an unused ID is kept until Reap. So a packet that reads some elements before
// a change and others after it gets either the old or the new verdict.
package policy

import (
	"net/netip"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// Member is the pod at an address. It can also stand in for the DNS server or the Ingress proxy. It is immutable.
type Member struct {
	Name          string // shown to users
	Pod           *netpol.Pod
	OtherPods     []*netpol.Pod // other pods at the same address; see netpol.Endpoint.Aliases
	IsPlaceholder bool          // not a real pod: rules can name it as a peer, but no policy isolates it
}

// Changes lists the policies and members to add or replace. A nil value deletes the entry.
type Changes struct {
	Policies map[model.ObjectName]*model.NetworkPolicy
	Members  map[netip.Addr]*Member
}

// Plan tracks policies and members, and computes the set elements for them. The work of an update is proportional to
// the size of the change. A Plan is not safe for concurrent use.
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
	elementCount int // nftables elements that this policy causes
	workUnits    int // planning effort that this policy causes; see maxWorkUnits
}

// New returns a Plan without policies and members.
func New() *Plan {
	builder := &stepBuilder{lastID: AllPortsListID}
	grants := newGrantTable(builder)
	peers := newPeerTable(builder, grants)
	return &Plan{
		builder:     builder,
		policies:    map[model.ObjectName]*policy{},
		policyIndex: index[*policy]{},
		peers:       peers,
		subjects: &subjectTable{
			builder:        builder,
			peers:          peers,
			grants:         grants,
			byKey:          map[string]*subject{},
			unusedSubjects: set[*subject]{},
		},
	}
}

// Update applies changes, and returns the steps that bring the kernel to the new plan. All nodes must finish a step
// before any node starts the next. The egress and ingress checks of a connection may run on different nodes, so a pod
// is first restricted to the traffic that both its old and its new policies allow.
func (p *Plan) Update(changes Changes) (steps []Step, err error) {
	p.builder.workUnits = 0
	finishStep := func() {
		p.peers.reclassifyStale()
		if len(p.builder.step) > 0 {
			steps = append(steps, p.builder.takeStep())
		}
	}

	// Step 1: add the elements for new pods and policies, without changing what existing pods may do. affected collects
	// the existing pods for the later steps, each with its new Member, or nil if the pod is deleted.
	affected := p.setPolicies(changes.Policies)
	for addr, m := range changes.Members {
		if a := p.peers.lookupAddr(addr); a != nil && a.member != nil {
			affected[a] = m
		} else if m != nil {
			a = p.peers.setMember(addr, m)
			p.setSubjects(a, p.subjectsOf(m))
		}
	}

	finalSubjects := map[*peerAddress]subjectPair{}
	for a, m := range affected {
		if m != nil {
			finalSubjects[a] = p.subjectsOf(m)
		}
	}
	finishStep()

	// Step 2: restrict the affected pods to the traffic that both their old and their new policies allow.
	for a, to := range finalSubjects {
		egress := p.subjects.intersect(a.subjects[0], to[0])
		ingress := p.subjects.intersect(a.subjects[1], to[1])
		p.setSubjects(a, subjectPair{egress, ingress})
	}
	finishStep()

	// Step 3: update and remove existing pods, which changes the rules that match them as peers.
	for a, m := range affected {
		if m == nil {
			p.removePod(a)
		}
		if m != a.member {
			p.peers.setMember(a.prefix.Addr(), m)
		}
	}
	finishStep()

	// Step 4: switch the affected pods to their new policies.
	for a, to := range finalSubjects {
		p.setSubjects(a, to)
	}
	finishStep()

	if p.builder.isOverLimit() {
		return nil, ErrTooLarge
	}
	return steps, nil
}

// setPolicies adds, replaces or deletes the changed policies. It returns the members that their old or new versions
// select.
func (p *Plan) setPolicies(changed map[model.ObjectName]*model.NetworkPolicy) map[*peerAddress]*Member {
	affected := map[*peerAddress]*Member{}
	markSelected := func(pol *policy) {
		for a := range p.peers.addressIndex.itemsWithKeys(pol.indexKeys) {
			if affected[a] == nil && pol.selectsMember(a.member) {
				affected[a] = a.member
			}
		}
	}
	countEntries := func(key string) int { return len(p.policyIndex[key]) + len(p.peers.addressIndex[key]) }

	for name, spec := range changed {
		if old := p.policies[name]; old != nil {
			markSelected(old)
			p.policyIndex.remove(old.indexKeys, old)
			delete(p.policies, name)
		}
		if spec != nil {
			next := &policy{NetworkPolicy: spec, id: p.builder.newID()}
			next.indexKeys = selectorKeys(model.PolicyPeer{Pods: spec.Pods}, spec.Namespace, countEntries)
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

// subjectPair holds the egress and ingress subjects of a pod, in the order of netpol.Directions. A nil subject means
// that the pod is not isolated in that direction.
type subjectPair [2]*subject

func (p subjectPair) forDirection(d netpol.Direction) *subject {
	if d == netpol.Egress {
		return p[0]
	}
	return p[1]
}

// subjectsOf returns a pod's egress and ingress subjects, which represent the policies that isolate it. It creates them
// if necessary.
func (p *Plan) subjectsOf(m *Member) (subjects subjectPair) {
	selecting := set[*policy]{}
	keys := labelKeys(m.Pod.Namespace, m.Pod.Labels.Known)
	for candidate := range p.policyIndex.itemsWithKeys(keys) {
		if candidate.selectsMember(m) {
			selecting.add(candidate)
		}
	}

	for i, d := range netpol.Directions() {
		subjects[i] = p.subjects.subjectFor(d, selecting, m.Pod)
	}
	return subjects
}

// setSubjects records which policies isolate the pod at an address, by replacing its element in PodSubjectMap. It skips
// placeholders, which are never isolated.
func (p *Plan) setSubjects(a *peerAddress, to subjectPair) {
	if (a.hasPodElement && a.subjects == to) || a.member.IsPlaceholder {
		return
	}

	p.removePod(a)
	a.hasPodElement = true
	a.subjects = to
	p.subjects.addRefs(to, 1)
	p.builder.addElement(a.podElement())
}

// removePod deletes the PodSubjectMap element of an address, if it has one.
func (p *Plan) removePod(a *peerAddress) {
	if a.hasPodElement {
		p.builder.removeElement(a.podElement())
		p.subjects.addRefs(a.subjects, -1)
		a.hasPodElement = false
		a.subjects = subjectPair{}
	}
}

// HasUnused reports whether Reap has work to do.
func (p *Plan) HasUnused() bool { return len(p.subjects.unusedSubjects)+len(p.peers.unusedClasses) > 0 }

// Reap returns the steps that delete the elements that no pod or address uses any more. Packets in flight may still
// read these elements, so the caller must wait for such packets before it applies the steps.
func (p *Plan) Reap() ([]Step, error) {
	p.builder.workUnits = 0
	p.peers.removeUnused()
	p.subjects.removeUnused()
	p.peers.reclassifyStale()
	if p.builder.isOverLimit() {
		return nil, ErrTooLarge
	}
	return []Step{p.builder.takeStep()}, nil
}
