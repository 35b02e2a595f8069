package source

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/metallb"
	"minato/internal/source/regexquota"
	"minato/internal/sys/guard"
)

// joiner combines related objects, such as a Service and its EndpointSlices, and writes the results into snapshots. It
// works incrementally: each commit handles only the changes since the previous one.
type joiner struct {
	Batch
	services           map[model.ServiceName]*serviceRecord
	peakServiceCount   model.PeakSize // decides when to shrink the services map
	claims             claimTable
	shareIndex         shareIndex
	machines           machineIndex
	restrictedServices map[*serviceRecord]bool // GuardsAllFrontends of each Service with source ranges
	agents             agentTracker
	interner           interner
	metalLB            *metallb.Configuration
	selectedNodeLabels map[string]bool // keys of the node labels that MetalLB objects select on
	speakerlessNodes   []string        // nodes whose BGP sessions have moved from MetalLB to minato

	gateways          *gateway.Graph
	ingressRefs       referenceIndex
	ingressesByHost   hostIndex
	takenOverRefs     takenOverIndex
	regexQuota        regexquota.Quota              // of the Ingresses; the routes have their own
	parametersByClass map[string]*model.ProxyConfig // for each served IngressClass; nil if it has no parameters
	ingressesSynced   bool                          // all Ingresses and the objects that they refer to are loaded

	failedIngresses map[model.IngressName]model.QuarantinedObject // Ingresses for which joinIngress panicked
	commitPanic     *guard.PanicError                             // set if the last commit panicked
	rebuildFailed   bool                                          // the rebuild from scratch after that panic failed too
}

// serviceRecord holds a Service and its EndpointSlices. The slices may arrive before the Service, and may outlive it.
type serviceRecord struct {
	name   model.ServiceName
	object *ServiceObject // nil if the Service does not exist
	slices []*SliceObject // sorted by name
}

func newJoiner() joiner {
	return joiner{
		Batch:           newBatch(),
		services:        map[model.ServiceName]*serviceRecord{},
		claims:          newClaimTable(),
		interner:        interner{},
		failedIngresses: map[model.IngressName]model.QuarantinedObject{},
		agents:          agentTracker{liveAgentsByNode: map[string]int{}},
		machines:        newMachineIndex(),
		metalLB:         metallb.NewConfiguration(),
		ingressRefs:     referenceIndex{},
		ingressesByHost: hostIndex{},
		takenOverRefs:   newTakenOverIndex(),
		gateways:        gateway.NewGraph(),
		shareIndex:      newShareIndex(),

		restrictedServices: map[*serviceRecord]bool{},
	}
}

// hasInitialLists reports whether all kinds that the first snapshot needs have been listed.
func (j *joiner) hasInitialLists() bool {
	return j.Services.isListed && j.EndpointSlices.isListed && j.Nodes.isListed && j.Namespaces.isListed
}

// commit writes all changes since the last call to e.
func (j *joiner) commit(e *model.Editor) {
	e.SetComplete()
	// This must come first, because it reads the lists of changes that the later steps clear.
	j.invalidateGatewayRefs()

	nodesChanged := j.Nodes.hasChanges()
	nodeAddrsChanged := j.commitNodes(e)

	changedServices := map[*serviceRecord]struct{}{}
	j.applyServiceChanges(changedServices)
	apiEndpointsChanged := j.applySliceChanges(changedServices)
	// The addresses that the cluster reserves for itself must be current before the Services are written.
	if apiEndpointsChanged || nodeAddrsChanged || !j.reservedAddrsUpToDate || j.machineSettingsChanged() {
		j.updateReservedAddrs()
	}
	j.commitServices(e, changedServices)
	j.commitAgents(e)

	namespacesChanged := j.commitNamespaces(e)
	j.commitIngresses(e)
	j.commitGateways(e.GatewayAPI())
	j.commitLoadBalancing(e, namespacesChanged, nodesChanged)
	j.commitDNS(e)
}

// commitNamespaces writes the changed namespaces to e, and reports whether there were any.
func (j *joiner) commitNamespaces(e *model.Editor) bool {
	changes := j.Namespaces.takeChanges()
	for name := range changes {
		_, exists := j.Namespaces.byName[name]
		e.SetNamespace(name.Name, exists)
	}
	return len(changes) > 0
}

// commitDNS writes the DNS configuration to e, once both CoreDNS ConfigMaps have been listed.
func (j *joiner) commitDNS(e *model.Editor) {
	if !j.DNSConfigs.isListed || !j.CustomDNSConfigs.isListed {
		return
	}

	main := j.DNSConfigs.consumeAll()[mainDNSConfig]
	custom := j.CustomDNSConfigs.consumeAll()[customDNSConfig]
	e.SetDNS(mergeDNSConfig(main, custom))
}

// commitNodes writes the changed Nodes to e, and updates the index of machine addresses. It reports whether the
// addresses of any Node changed.
func (j *joiner) commitNodes(e *model.Editor) (addrsChanged bool) {
	for name, old := range j.Nodes.takeChanges() {
		node := j.Nodes.byName[name]
		sameAddrs := node != nil && old != nil &&
			slices.Equal(node.Addrs, old.Addrs) && slices.Equal(node.ExternalAddrs, old.ExternalAddrs)
		if !sameAddrs {
			addrsChanged = true
			j.indexNodeAddrs(old, -1)
			j.indexNodeAddrs(node, +1)
		}

		if node == nil {
			e.DeleteNode(name.Name)
			continue
		}
		e.SetNode(j.nodeForSnapshot(node))
	}
	return addrsChanged
}

// nodeForSnapshot returns the copy of a Node that goes into snapshots. It keeps only the labels that advertisements and
// BGP peers select on, so that a change to any other label does not create a new revision.
func (j *joiner) nodeForSnapshot(node *model.Node) *model.Node {
	out := *node
	out.NodePortCIDRs = j.Restrictions.NodePortRanges
	out.Labels = map[string]string{}
	for key, value := range node.Labels {
		if j.selectedNodeLabels[key] {
			out.Labels[key] = value
		}
	}
	return &out
}

// applyServiceChanges updates the records and address claims of the changed Services, and adds the records to changed.
func (j *joiner) applyServiceChanges(changed map[*serviceRecord]struct{}) {
	for name := range j.Services.takeChanges() {
		rec := j.ensureServiceRecord(name)
		changed[rec] = struct{}{}

		// Undo the effects of the old version, and then apply the new version, if there is one.
		if rec.object != nil {
			j.claims.removeService(rec)
			j.indexFrontends(rec, -1)
			delete(j.restrictedServices, rec)
			rec.object = nil
		}

		if svc := j.Services.byName[name]; svc != nil {
			svc = j.Restrictions.dropRefusedExternalIPs(svc)
			rec.object = j.LoadBalancing.addAnnotationWarnings(svc)
			j.claims.addService(rec)
			j.indexFrontends(rec, +1)
		}
	}
}

// applySliceChanges stores the changed EndpointSlices in the records of their Services, and adds the records to
// changed. It reports whether the endpoints of the Kubernetes API changed.
func (j *joiner) applySliceChanges(changed map[*serviceRecord]struct{}) (apiChanged bool) {
	for name, old := range j.EndpointSlices.takeChanges() {
		// Remove the old version, and then insert the new one. The two may belong to different Services.
		if old != nil {
			rec := j.ensureServiceRecord(old.Service)
			if i, found := rec.findSlice(name.Name); found {
				rec.slices = slices.Delete(rec.slices, i, i+1)
			}
			changed[rec] = struct{}{}
		}

		if current := j.EndpointSlices.byName[name]; current != nil {
			j.interner.internBackends(current.Slice)
			rec := j.ensureServiceRecord(current.Service)
			i, _ := rec.findSlice(name.Name)
			rec.slices = slices.Insert(rec.slices, i, current)
			changed[rec] = struct{}{}
		}

		// The API server's EndpointSlice is named default/kubernetes, like its Service.
		if name == model.APIService {
			apiChanged = true
		}
	}
	return apiChanged
}

// ensureServiceRecord returns the record of the named Service, creating it if necessary.
func (j *joiner) ensureServiceRecord(name model.ServiceName) *serviceRecord {
	rec := j.services[name]
	if rec == nil {
		rec = &serviceRecord{name: name}
		j.services[name] = rec
	}
	return rec
}

// commitServices writes the changed Services to e. It also rewrites every Service that forwards traffic to one of them
// (see SharesAnnotation), or that has won or lost an address.
func (j *joiner) commitServices(e *model.Editor, changed map[*serviceRecord]struct{}) {
	j.shareIndex.addDependents(changed)
	for rec := range j.claims.dirtyServices {
		changed[rec] = struct{}{}
	}

	if j.claims.conflictsChanged {
		e.SetConflicts(j.claims.listConflicts())
	}
	j.claims.clearChanges()

	for rec := range changed {
		// Forget which Services this one forwards to. joinService records the current ones again.
		j.shareIndex.removeService(rec)
		if rec.object != nil {
			e.SetService(j.joinService(rec))
			continue
		}

		// The Service does not exist. Keep its record for as long as EndpointSlices refer to it.
		e.DeleteService(rec.name)
		if len(rec.slices) == 0 {
			delete(j.services, rec.name)
		}
	}

	if j.peakServiceCount.ShouldShrink(len(j.services)) {
		model.ShrinkMap(&j.services)
		model.ShrinkMap(&j.claims.holders)
	}
}

// joinService builds a Service for the next snapshot from its record.
func (j *joiner) joinService(rec *serviceRecord) *model.Service {
	frontends := j.claims.heldFrontends(rec)
	frontends = j.machines.setFrontendFlags(&rec.object.Service, frontends)

	joined := rec.withSlices(frontends)
	joined.ShadowingFrontends = j.shadowingFrontends(joined.Frontends)
	j.addShares(rec, &joined.Service)
	j.setSourceRangeScope(rec, &joined.Service)

	// To save memory, let the stored Service and the snapshot share one struct if they differ only in their
	// EndpointSlices, as they usually do.
	onlySlicesDiffer := rec.object == j.Services.byName[rec.name] &&
		slices.Equal(joined.Frontends, rec.object.Frontends) &&
		len(joined.Findings) == len(rec.object.Findings) &&
		joined.Shares == nil &&
		!joined.GuardsAllFrontends &&
		joined.ShadowingFrontends == nil
	if onlySlicesDiffer {
		rec.object = joined
		j.Services.byName[rec.name] = joined
	}
	return &joined.Service
}

// withSlices returns a copy of the Service with the given frontends, its usable EndpointSlices, and their findings.
func (r *serviceRecord) withSlices(frontends []model.Frontend) *ServiceObject {
	svc := *r.object
	svc.Frontends = frontends
	svc.Slices = make([]*model.BackendSlice, 0, len(r.slices))

	for _, s := range r.slices {
		warnings := s.Findings
		switch {
		case s.Unusable:
			// Leave the slice out. s.Findings explains why.
		case s.HiddenFromProxies && svc.Proxied:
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

// findSlice returns the index of the named EndpointSlice in r.slices, or the index at which to insert it.
func (r *serviceRecord) findSlice(name string) (int, bool) {
	return slices.BinarySearchFunc(r.slices, name, func(s *SliceObject, name string) int {
		return strings.Compare(s.Slice.Name, name)
	})
}
