package source

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/metallb"
	"minato/internal/sys/guard"
)

// joiner joins the objects, and writes into each snapshot what has changed since the last one.
type joiner struct {
	Batch
	services           map[model.ServiceName]*serviceRecord
	servicesPeak       model.PeakSize // of services
	claims             claimTable
	shareIndex         shareIndex
	machines           machineIndex
	agents             agentTracker
	interner           interner
	metalLB            *metallb.Configuration
	selectedNodeLabels map[string]bool // keys that matter, see node
	takenOverNodes     []string        // see model.LoadBalancing.TakenOver

	gateways          *gateway.Graph
	ingressRefs       referenceIndex
	takenOverRefs     takenOverIndex
	parametersByClass map[string]*model.ProxyConfig // of each served IngressClass; nil if it has none
	ingressesSynced   bool                          // with everything that they refer to

	failedIngresses map[model.IngressName]model.QuarantinedObject // Ingresses for which joinIngress panicked
	commitPanic     *guard.PanicError                             // of the last commit
	rebuildFailed   bool                                          // joining all objects anew has failed too
}

// serviceRecord has the Service of one name and its slices, which may come before it and outlive it.
type serviceRecord struct {
	name   model.ServiceName
	object *ServiceObject // nil while there is none
	slices []*SliceObject // sorted by name
}

func newJoiner() joiner {
	return joiner{
		Batch:           newBatch(),
		services:        map[model.ServiceName]*serviceRecord{},
		claims:          newClaimTable(),
		interner:        interner{},
		failedIngresses: map[model.IngressName]model.QuarantinedObject{},
		agents:          agentTracker{liveByNode: map[string]int{}},
		machines:        newMachineIndex(),
		metalLB:         metallb.NewConfiguration(),
		ingressRefs:     referenceIndex{},
		takenOverRefs:   newTakenOverIndex(),
		gateways:        gateway.NewGraph(),
		shareIndex:      newShareIndex(),
	}
}

// hasInitialLists reports whether every kind of object was read that the first snapshot needs.
func (j *joiner) hasInitialLists() bool {
	return j.Services.listed && j.Slices.listed && j.Nodes.listed && j.Namespaces.listed
}

// commit writes into e what has changed since the last call.
func (j *joiner) commit(e *model.Editor) {
	e.SetComplete()
	j.invalidateGatewayRefs()
	nodes := j.Nodes.hasChanges()
	moved := j.commitNodes(e)
	changed := map[*serviceRecord]struct{}{}
	j.joinServices(changed)
	if j.joinSlices(changed) || moved || !j.reservationsCurrent || j.machineSettingsChanged() {
		j.updateReservations()
	}

	j.commitServices(e, changed)
	j.commitAgents(e)
	namespaces := j.Namespaces.takeChanges()
	for name := range namespaces {
		_, exists := j.Namespaces.byName[name]
		e.SetNamespace(name.Name, exists)
	}

	j.commitIngresses(e)
	j.commitGateways(e.GatewayAPI())
	j.commitLoadBalancing(e, len(namespaces) > 0, nodes)
	if j.DNSConfigs.listed && j.CustomDNSConfigs.listed {
		e.SetDNS(mergeDNSConfig(j.DNSConfigs.consumeAll()[mainDNSConfig], j.CustomDNSConfigs.consumeAll()[customDNSConfig]))
	}
}

// commitNodes reports whether the addresses of any node have changed.
func (j *joiner) commitNodes(e *model.Editor) (addrsChanged bool) {
	for name, old := range j.Nodes.takeChanges() {
		n := j.Nodes.byName[name]
		if n == nil || old == nil || !slices.Equal(n.Addrs, old.Addrs) || !slices.Equal(n.External, old.External) {
			addrsChanged = true
			j.countNode(old, -1)
			j.countNode(n, +1)
		}
		if n == nil {
			e.DeleteNode(name.Name)
			continue
		}
		e.SetNode(j.snapshotNode(n))
	}
	return addrsChanged
}

// snapshotNode returns the copy of a node for snapshots. It keeps only the labels that advertisements and peers select by, so
// that a change of another label makes no new revision.
func (j *joiner) snapshotNode(n *model.Node) *model.Node {
	node := *n
	node.NodePorts = j.Restrictions.NodePortRanges
	node.Labels = map[string]string{}
	for key, value := range n.Labels {
		if j.selectedNodeLabels[key] {
			node.Labels[key] = value
		}
	}
	return &node
}

// joinServices brings the changed Services into their records, and adds these to changed.
func (j *joiner) joinServices(changed map[*serviceRecord]struct{}) {
	for name := range j.Services.takeChanges() {
		r := j.ensureRecord(name)
		if r.object != nil {
			j.claims.removeService(r)
			j.countFrontends(r, -1)
		}
		r.object = nil
		if o := j.Services.byName[name]; o != nil {
			r.object = j.LoadBalancing.addAnnotationWarnings(j.Restrictions.restrictService(o))
			j.claims.addService(r)
			j.countFrontends(r, +1)
		}
		changed[r] = struct{}{}
	}
}

// joinSlices brings the changed EndpointSlices into the records of their Services, and adds these to changed. It
// reports whether the endpoints of the API have changed.
func (j *joiner) joinSlices(changed map[*serviceRecord]struct{}) (apiChanged bool) {
	for name, old := range j.Slices.takeChanges() {
		if old != nil {
			r := j.ensureRecord(old.Service)
			if i, found := r.findSlice(name.Name); found {
				r.slices = slices.Delete(r.slices, i, i+1)
			}
			changed[r] = struct{}{}
		}

		current := j.Slices.byName[name]
		if current != nil {
			j.interner.internBackends(current.Slice)
			r := j.ensureRecord(current.Service)
			i, _ := r.findSlice(name.Name)
			r.slices = slices.Insert(r.slices, i, current)
			changed[r] = struct{}{}
		}
		apiChanged = apiChanged || name == model.APIService
	}
	return apiChanged
}

func (j *joiner) ensureRecord(name model.ServiceName) *serviceRecord {
	r := j.services[name]
	if r == nil {
		r = &serviceRecord{name: name}
		j.services[name] = r
	}
	return r
}

// commitServices writes the changed Services, those with shares of them, and those that have won or lost an address.
func (j *joiner) commitServices(e *model.Editor, changed map[*serviceRecord]struct{}) {
	j.shareIndex.addDependents(changed)
	for r := range j.claims.dirtyServices {
		changed[r] = struct{}{}
	}

	if j.claims.conflictsChanged {
		e.SetConflicts(j.claims.listConflicts())
	}

	j.claims.clearChanges()
	for r := range changed {
		j.shareIndex.removeService(r)
		if r.object != nil {
			e.SetService(j.joinService(r))
			continue
		}
		e.DeleteService(r.name)
		if len(r.slices) == 0 {
			delete(j.services, r.name)
		}
	}

	if j.servicesPeak.ShouldShrink(len(j.services)) {
		model.ShrinkMap(&j.services)
		model.ShrinkMap(&j.claims.holders)
	}
}

// joinService makes the Service of the next snapshot. Usually it differs from its object only in the slices. It then
// replaces the object, so that it is in memory once.
func (j *joiner) joinService(r *serviceRecord) *model.Service {
	joined := r.withSlices(j.machines.markFrontends(&r.object.Service, j.claims.heldFrontends(r)))
	joined.ShadowingFrontends = j.shadowingFrontends(joined.Frontends)
	j.addShares(r, &joined.Service)
	asWritten := r.object == j.Services.byName[r.name] && slices.Equal(joined.Frontends, r.object.Frontends) &&
		len(joined.Findings) == len(r.object.Findings) && joined.Shares == nil && joined.ShadowingFrontends == nil
	if asWritten {
		r.object, j.Services.byName[r.name] = joined, joined
	}
	return &joined.Service
}

// withSlices returns a copy of the object with its usable slices. frontends are those that it asks for and gets.
func (r *serviceRecord) withSlices(frontends []model.Frontend) *ServiceObject {
	svc := *r.object
	svc.Frontends = frontends
	svc.Slices = make([]*model.BackendSlice, 0, len(r.slices))
	for _, s := range r.slices {
		warnings := s.Findings
		switch {
		case s.Unusable:
		case s.Headless && svc.Proxied:
			warnings = model.Findings{model.SliceUnused.Findingf("EndpointSlice %s is not used: its label "+
				"service.kubernetes.io/headless keeps it from proxies", s.Slice.Name)}
		default:
			svc.Slices = append(svc.Slices, s.Slice)
		}
		if len(warnings) > 0 {
			svc.Findings = append(slices.Clip(svc.Findings), warnings...)
		}
	}
	return &svc
}

func (r *serviceRecord) findSlice(name string) (int, bool) {
	return slices.BinarySearchFunc(r.slices, name, func(s *SliceObject, name string) int {
		return strings.Compare(s.Slice.Name, name)
	})
}
