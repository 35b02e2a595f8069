package source

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/metallb"
	"minato/internal/sys/guard"
)

// world joins the objects, and writes into each snapshot what has changed since the last one.
type world struct {
	Batch
	services    map[model.ServiceName]*record
	peak        model.PeakSize // of services
	claims      claims
	sharers     sharers
	machines    machines
	agents      agents
	names       interner
	metalLB     *metallb.Configuration
	nodeLabels  map[string]bool // keys that matter, see node
	ownSpeakers []string        // see model.LoadBalancing.TakenOver

	gateways       *gateway.Graph
	referrers      referrers
	adopted        adopted
	parameters     map[string]*model.ProxyConfig // of each served IngressClass; nil if it has none
	ingressesKnown bool                          // with everything that they refer to

	unjoined map[model.IngressName]model.QuarantinedObject // Ingresses for which joinIngress panicked
	failure  *guard.PanicError                             // of the last commit
	stuck    bool                                          // joining all objects anew has failed too
}

// record has the Service of one name and its slices, which may come before it and outlive it.
type record struct {
	name   model.ServiceName
	object *ServiceObject // nil while there is none
	slices []*SliceObject // sorted by name
}

func newWorld() world {
	return world{
		Batch:     newBatch(),
		services:  map[model.ServiceName]*record{},
		claims:    newClaims(),
		names:     interner{},
		unjoined:  map[model.IngressName]model.QuarantinedObject{},
		agents:    agents{live: map[string]int{}},
		machines:  newMachines(),
		metalLB:   metallb.NewConfiguration(),
		referrers: referrers{},
		adopted:   newAdopted(),
		gateways:  gateway.NewGraph(),
		sharers:   newSharers(),
	}
}

// complete reports whether every kind of object was read that the first snapshot needs.
func (w *world) complete() bool {
	return w.Services.listed && w.Slices.listed && w.Nodes.listed && w.Namespaces.listed
}

// commit writes into e what has changed since the last call.
func (w *world) commit(e *model.Editor) {
	e.SetComplete()
	w.touchGateways()
	nodes := w.Nodes.dirty()
	moved := w.commitNodes(e)
	changed := map[*record]struct{}{}
	w.joinServices(changed)
	if w.joinSlices(changed) || moved || !w.reserved || w.machinesChanged() {
		w.reserveSystem()
	}

	w.commitServices(e, changed)
	w.commitAgents(e)
	namespaces := w.Namespaces.changes()
	for name := range namespaces {
		_, exists := w.Namespaces.known[name]
		e.SetNamespace(name.Name, exists)
	}

	w.commitIngresses(e)
	w.commitGateways(e.GatewayAPI())
	w.commitLoadBalancing(e, len(namespaces) > 0, nodes)
	if w.DNSConfigs.listed && w.CustomDNSConfigs.listed {
		e.SetDNS(dnsConfig(w.DNSConfigs.all()[mainDNSConfig], w.CustomDNSConfigs.all()[customDNSConfig]))
	}
}

// commitNodes reports whether the addresses of any node have changed.
func (w *world) commitNodes(e *model.Editor) (moved bool) {
	for name, old := range w.Nodes.changes() {
		n := w.Nodes.known[name]
		if n == nil || old == nil || !slices.Equal(n.Addrs, old.Addrs) || !slices.Equal(n.External, old.External) {
			moved = true
			w.countNode(old, -1)
			w.countNode(n, +1)
		}
		if n == nil {
			e.DeleteNode(name.Name)
			continue
		}
		e.SetNode(w.node(n))
	}
	return moved
}

// node returns the copy of a node for snapshots. It keeps only the labels that advertisements and peers select by, so
// that a change of another label makes no new revision.
func (w *world) node(n *model.Node) *model.Node {
	node := *n
	node.NodePorts = w.Restrictions.NodePortRanges
	node.Labels = map[string]string{}
	for key, value := range n.Labels {
		if w.nodeLabels[key] {
			node.Labels[key] = value
		}
	}
	return &node
}

// joinServices brings the changed Services into their records, and adds these to changed.
func (w *world) joinServices(changed map[*record]struct{}) {
	for name := range w.Services.changes() {
		r := w.record(name)
		if r.object != nil {
			w.claims.remove(r)
			w.countFrontends(r, -1)
		}
		r.object = nil
		if o := w.Services.known[name]; o != nil {
			r.object = w.LoadBalancing.warnOfUnread(w.Restrictions.restrict(o))
			w.claims.add(r)
			w.countFrontends(r, +1)
		}
		changed[r] = struct{}{}
	}
}

// joinSlices brings the changed EndpointSlices into the records of their Services, and adds these to changed. It
// reports whether the endpoints of the API have changed.
func (w *world) joinSlices(changed map[*record]struct{}) (api bool) {
	for name, old := range w.Slices.changes() {
		if old != nil {
			r := w.record(old.Service)
			if i, found := r.findSlice(name.Name); found {
				r.slices = slices.Delete(r.slices, i, i+1)
			}
			changed[r] = struct{}{}
		}

		now := w.Slices.known[name]
		if now != nil {
			w.names.share(now.Slice)
			r := w.record(now.Service)
			i, _ := r.findSlice(name.Name)
			r.slices = slices.Insert(r.slices, i, now)
			changed[r] = struct{}{}
		}
		api = api || name == model.APIService
	}
	return api
}

func (w *world) record(n model.ServiceName) *record {
	r := w.services[n]
	if r == nil {
		r = &record{name: n}
		w.services[n] = r
	}
	return r
}

// commitServices writes the changed Services, those with shares of them, and those that have won or lost an address.
func (w *world) commitServices(e *model.Editor, changed map[*record]struct{}) {
	w.sharers.renew(changed)
	for r := range w.claims.touched {
		changed[r] = struct{}{}
	}

	if w.claims.contested {
		e.SetConflicts(w.claims.conflicts())
	}

	w.claims.settled()
	for r := range changed {
		w.sharers.remove(r)
		if r.object != nil {
			e.SetService(w.joinService(r))
			continue
		}
		e.DeleteService(r.name)
		if len(r.slices) == 0 {
			delete(w.services, r.name)
		}
	}

	if w.peak.ShouldShrink(len(w.services)) {
		model.ShrinkMap(&w.services)
		model.ShrinkMap(&w.claims.holder)
	}
}

// joinService makes the Service of the next snapshot. Usually it differs from its object only in the slices. It then
// replaces the object, so that it is in memory once.
func (w *world) joinService(r *record) *model.Service {
	joined := r.withSlices(w.machines.mark(&r.object.Service, w.claims.held(r)))
	joined.ShadowingFrontends = w.shadowed(joined.Frontends)
	w.addShares(r, &joined.Service)
	asWritten := r.object == w.Services.known[r.name] && slices.Equal(joined.Frontends, r.object.Frontends) &&
		len(joined.Findings) == len(r.object.Findings) && joined.Shares == nil && joined.ShadowingFrontends == nil
	if asWritten {
		r.object, w.Services.known[r.name] = joined, joined
	}
	return &joined.Service
}

// withSlices returns a copy of the object with its usable slices. frontends are those that it asks for and gets.
func (r *record) withSlices(frontends []model.Frontend) *ServiceObject {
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

func (r *record) findSlice(name string) (int, bool) {
	return slices.BinarySearchFunc(r.slices, name, func(s *SliceObject, name string) int {
		return strings.Compare(s.Slice.Name, name)
	})
}
