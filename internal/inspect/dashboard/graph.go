package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/query"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/ingress"
)

const maxEdgeLabels = 4

// graph holds all boxes, edges and problems, before filtering.
type graph struct {
	snapshot *model.Snapshot
	findings findings
	filter   filter
	boxes    map[string]*Box
	edges    map[[2]string]*Edge
	problems map[string]*Problem
	// standInBoxes holds, for an object without its own Box, the Box that represents it. A workload is represented by its
	// Service, and a Gateway's Service by the Gateway.
	standInBoxes map[model.ObjectRef]*Box
	routePlan    *route.Plan // nil until canaryPaths needs it
}

// inputs holds the last results of the slow reads. Each is empty until its first read.
type inputs struct {
	findings findings
	traffic  traffic
	activity activity

	nodes             []Node
	clusterComponents []Component
}

func newGraph(s *model.Snapshot, in inputs, f filter) *graph {
	g := &graph{
		snapshot:     s,
		findings:     in.findings,
		filter:       f,
		boxes:        map[string]*Box{},
		edges:        map[[2]string]*Edge{},
		problems:     map[string]*Problem{},
		standInBoxes: map[model.ObjectRef]*Box{},
	}
	g.addNodeProblems(in.nodes, in.clusterComponents)
	g.addObjects(mergeCallerWorkloads(in.findings.calls, in.traffic.workloads, in.activity.workloads))

	g.addTraffic(in.traffic)
	for _, l := range in.activity.requests {
		g.addRequests(l)
	}
	for _, l := range in.activity.names {
		g.addFailedName(l)
	}

	// The calls come last, because a failure that was seen replaces one that was only predicted.
	for _, c := range in.findings.calls {
		g.addCall(c)
	}

	g.settleVerdicts()
	return g
}

// addObjects adds the boxes and edges that the objects declare. workloads is keyed by pod name.
func (g *graph) addObjects(workloads map[string]model.ObjectRef) {
	s := g.snapshot
	for gateway := range s.GatewayAPI.Gateways.Values() {
		if gateway.Class != "" { // no class: the Gateway could not be read, and is only assumed to exist
			g.addGateway(gateway)
		}
	}

	for svc := range s.Services() {
		// The Box of a Gateway also represents the Gateway's Service.
		if gateway := g.standInBoxes[serviceRef(svc.Name)]; svc.GatewayUID != "" && gateway != nil {
			gateway.worsen(g.reportFindings(gateway, g.findings.serviceHealth(svc)))
		} else {
			g.addService(svc, workloads)
		}
	}

	for i := range s.Ingresses() {
		g.addIngress(i)
	}
	for r := range s.GatewayAPI.Routes.Values() {
		g.addRoute(r)
	}

	// Other objects, such as NetworkPolicies, are drawn only while they have findings.
	for ref, h := range g.findings.otherKinds {
		g.ensureBox(ref, h)
	}
}

// ensureBox returns the Box of an object. If it has to create the Box, it reports the findings in h.
func (g *graph) ensureBox(ref model.ObjectRef, h Health) *Box {
	id := strings.TrimSpace(ref.String())
	if b := g.boxes[id]; b != nil {
		return b
	}

	b := &Box{ID: id, Kind: ref.Kind, Namespace: ref.Namespace, Name: cmp.Or(ref.Name, ref.Kind), rank: h.Rank}
	b.Role = roleOf(ref.Kind)
	b.Verdict = g.reportFindings(b, h)
	b.passesFilter = ref.Name != "" && (ref.Namespace == "" || g.filter.includesNamespace(ref.Namespace)) &&
		anyContains(g.filter.text, ref.ObjectName.String())
	g.boxes[id] = b
	return b
}

// ensureClusterBox returns the Box of something that belongs to no namespace.
func (g *graph) ensureClusterBox(kind, name string) *Box {
	return g.ensureBox(model.ObjectRef{Kind: kind, ObjectName: model.ObjectName{Name: name}}, Health{})
}

// extendFilterMatch lets a Box pass the filter if matches returns true. By default only the Box's name is searched,
// whereas the page's lists also search fields such as addresses and hosts.
func (g *graph) extendFilterMatch(b *Box, matches func() bool) {
	b.passesFilter = b.passesFilter || (g.filter.includesNamespace(b.Namespace) && matches())
}

// addEdge merges e, which covers one port or path, into the Edge between two boxes, and returns that. The worst outcome
// wins. The connections of a Box to itself are not drawn.
func (g *graph) addEdge(from, to *Box, label string, e Edge) *Edge {
	if from == to {
		return nil
	}

	key := [2]string{from.ID, to.ID}
	merged := g.edges[key]
	if merged == nil {
		merged = &Edge{From: from.ID, To: to.ID, Labels: []string{}, Verdict: Verdict{Outcome: Passes}, Query: e.Query}
		g.edges[key] = merged
	}

	// The merged Edge shows the worst outcome. In a tie, observed traffic wins over a connection that is only configured.
	order := e.Outcome.compare(merged.Outcome)
	firstObserved := e.Observed && !merged.Observed
	if order < 0 || (order == 0 && firstObserved) {
		merged.Verdict = e.Verdict
		merged.Query = e.Query
	}

	merged.Observed = merged.Observed || e.Observed
	merged.Connections += e.Connections
	merged.PerMinute += e.PerMinute
	merged.Unit = cmp.Or(e.Unit, merged.Unit)
	if label != "" && len(merged.Labels) < maxEdgeLabels && !slices.Contains(merged.Labels, label) {
		merged.Labels = append(merged.Labels, label)
	}
	return merged
}

func (g *graph) outsideBox() *Box { return g.ensureBox(model.ObjectRef{Kind: kindOutside}, Health{}) }

// Values for the external argument of edgeToPort.
const (
	viaClusterIP    = false
	viaExternalAddr = true
)

// edgeToPort returns an Edge that leads to one port of a Service, with its Verdict and Query filled in. The
// caller sets where the Edge starts.
func (g *graph) edgeToPort(s *model.Service, index int, external bool) Edge {
	h := g.findings.serviceHealth(s).forPort(s, index, external)
	p := s.Ports[index]
	e := Edge{
		Verdict: g.reportFindings(g.boxRepresenting(serviceRef(s.Name)), h),
		Query:   Query{To: fmt.Sprintf("%s.%s:%d", s.Name.Name, s.Name.Namespace, p.Port), Namespace: s.Name.Namespace},
	}
	if p.Protocol != model.TCP {
		e.Query.Protocol = p.Protocol.String()
	}
	if external {
		e.Query.To = fmt.Sprintf("svc/%s:%d", s.Name, p.Port)
	}
	return e
}

// addService adds the Box of a Service and, if it is exposed, an Edge from outside. workloads is keyed by pod name.
func (g *graph) addService(s *model.Service, workloads map[string]model.ObjectRef) {
	b := g.ensureBox(serviceRef(s.Name), g.findings.serviceHealth(s))
	b.service = s
	g.extendFilterMatch(b, func() bool { return serviceMatches(s, g.filter.text) })

	for backend := range s.AllBackends() {
		if w, known := workloads[backend.Pod]; known {
			b.Workload = cmp.Or(b.Workload, w.Kind+" "+w.Name)
			// If several Services select a workload, the one with the workload's name represents it, or else the first one.
			if g.standInBoxes[w] == nil || w.ObjectName == s.Name {
				g.standInBoxes[w] = b
			}
		}
	}

	hasExternalIP := slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.ExternalIP })
	if s.Type == model.TypeLoadBalancer || s.Type == model.TypeNodePort || hasExternalIP {
		for i, p := range s.Ports {
			e := g.edgeToPort(s, i, viaExternalAddr)
			e.Query.From = explain.FromLAN
			g.addEdge(g.outsideBox(), b, portText(p), e)
		}
	}
}

// describeService sets the Detail and Query of a Service's Box. To save work, it runs only for boxes that are sent to a
// page.
func (g *graph) describeService(b *Box, nodeLocal bool) {
	s := b.service
	r := serviceReadiness(s)
	switch {
	case s.Type == model.TypeExternalName:
		b.Detail = "alias"
	case nodeLocal:
		b.Detail = "every node"
	case r.total == 0:
		b.Detail = "no endpoints"
	case r.ready > 0 && b.Outcome == Fails:
		b.Detail = "broken"
	case r.ready == 0 || r.allPortsReady():
		b.Detail = fmt.Sprintf("%d/%d ready", r.ready, r.total)
	}

	b.Ports = portTexts(s.Ports[:min(len(s.Ports), maxEdgeLabels)])
	b.Query = Query{To: s.Name.Name + "." + s.Name.Namespace, Namespace: s.Name.Namespace}

	// A click on the Box explains the port with the worst outcome.
	var worst Outcome
	for i := range s.Ports {
		e := g.edgeToPort(s, i, viaClusterIP)
		if i == 0 || e.Outcome.compare(worst) < 0 {
			b.Query = e.Query
			worst = e.Outcome
		}
	}
}

// connectBackend connects an Ingress, a Gateway or a route to a backend Service, and returns the outcome. problem, if
// not nil, says why the backend reference cannot be used.
func (g *graph) connectBackend(from *Box, label string, name model.ServiceName, port *model.Port,
	problem *model.Finding,
	clickQuery Query) Outcome {
	s := g.snapshot.Service(name)
	e := Edge{Verdict: Verdict{Outcome: Passes}}
	to := g.boxRepresenting(serviceRef(name))
	if s != nil && port != nil {
		e = g.edgeToPort(s, slices.Index(s.Ports, *port), viaClusterIP)
	}

	// Controllers differ in whether a bad backend reference breaks traffic. The check has taken that into account when it
	// rated the Ingress or route, so use that rating if it is worse.
	if problem != nil && from.Outcome.compare(e.Outcome) < 0 {
		e.Verdict = from.Verdict
		e.Reason = problem.Text
	}

	// If the Service lacks endpoints on every port, the backend's port does not matter.
	if s != nil && port == nil && !s.HasReadyBackend() {
		e.worsen(to.Verdict)
	}

	if s == nil {
		to.markMissing()
		to.worsen(e.Verdict)
		to.rank = from.rank
	}

	e.Query = clickQuery
	g.addEdge(from, to, label, e)
	return e.Outcome
}

// addIncomingEdge adds the Edge that leads to an Ingress, Gateway or route b. backends is the worst outcome of b's
// backends. The Edge shows b's problem only if that is worse, because the backends' own edges show theirs.
func (g *graph) addIncomingEdge(from, b *Box, backends Outcome, clickQuery Query) {
	e := Edge{Verdict: Verdict{Outcome: Passes}, Query: clickQuery}
	if b.Outcome.compare(backends) < 0 {
		e.Verdict = b.Verdict
	}

	if merged := g.addEdge(from, b, "", e); !slices.Contains(b.incoming, merged) {
		b.incoming = append(b.incoming, merged)
	}
}

// canaryPaths returns the paths of a canary Ingress, or nil for any other Ingress. The route plan is expensive, so it
// is built only when the first canary needs it.
func (g *graph) canaryPaths(i *model.Ingress) []ingress.CanaryPath {
	if i.Canary == nil {
		return nil
	}
	if g.routePlan == nil {
		g.routePlan = route.New(g.snapshot.ForNode(new(model.Node)))
	}
	return g.routePlan.CanaryPaths(i)
}

// addIngress adds the Box of an Ingress, with edges from outside and to its backends. Clicking the Box explains the
// Ingress path with the worst outcome.
func (g *graph) addIngress(i *model.Ingress) {
	b := g.ensureBox(model.ObjectRef{Kind: "Ingress", ObjectName: i.Name}, g.findings.ingresses[i.Name])
	g.extendFilterMatch(b, func() bool {
		_, found := searchIngress(i, g.filter.text)
		return found
	})

	worst := Passes
	b.Query = Query{From: explain.FromLAN, To: "ingress/" + i.Name.String()}
	forEachPath(i, g.canaryPaths(i), func(rule, host, path string, backend model.IngressBackend) {
		if backend.Service == "" || backend.PortName == cause.UseAnnotationPort {
			return
		}

		var problem *model.Finding
		if b.Outcome != Passes {
			problem = route.BackendProblem(g.snapshot, i, backend)
		}

		clickQuery := Query{From: explain.FromLAN, To: exampleURL(i, host, path), Namespace: i.Name.Namespace}
		service := model.ServiceName{Namespace: i.Name.Namespace, Name: backend.Service}
		port := route.BackendPort(g.snapshot, i, backend)
		outcome := g.connectBackend(b, rule, service, port, problem, clickQuery)
		if outcome.compare(worst) < 0 {
			worst = outcome
			b.Query = clickQuery
		}
	})

	g.addIncomingEdge(g.outsideBox(), b, worst, b.Query)
}

func (g *graph) addGateway(gateway *model.Gateway) {
	b := g.ensureBox(gateway.Ref, g.findings.otherKinds[gateway.Ref])
	g.extendFilterMatch(b, func() bool {
		_, found := searchGateway(g.snapshot, gateway, g.filter.text)
		return found
	})

	b.Query = Query{From: explain.FromLAN, To: "gateway/" + gateway.Ref.ObjectName.String()}
	if listeners := gateway.AllListeners(); len(listeners) > 0 {
		b.Query.To += ":" + listeners[0].Ref.Name
	}

	g.standInBoxes[serviceRef(model.GatewayService(gateway.Ref.ObjectName))] = b
	if gateway.IsInternal() {
		b.Query.From = "" // any pod
		return
	}
	g.addIncomingEdge(g.outsideBox(), b, Passes, b.Query)
}

// addRoute adds the Box of a route, with edges from its Gateways and to its backends. Clicking the Box explains the
// rule with the worst outcome.
func (g *graph) addRoute(r *model.Route) {
	b := g.ensureBox(r.Ref, g.findings.otherKinds[r.Ref])
	g.extendFilterMatch(b, func() bool {
		_, found := searchRoute(g.snapshot, r, g.filter.text)
		return found
	})

	worst := Passes
	from := explain.FromLAN
	if len(r.Parents) > 0 && g.snapshot.GatewayAPI.Gateway(r.Parents[0].Gateway).IsInternal() {
		from = "" // any pod
	}

	b.Query = Query{From: from, To: strings.ToLower(r.Ref.Kind) + "/" + r.Ref.ObjectName.String()}
	for i, rule := range r.Rules {
		clickQuery := Query{From: from, To: query.ExampleDestination(g.snapshot, r, i), Namespace: r.Ref.Namespace}
		for _, backend := range rule.Backends {
			if backend.Kind != "Service" || backend.Weight == 0 {
				continue
			}
			outcome := g.connectBackend(b, ruleText(r, i), backend.Service, route.RouteBackendPort(g.snapshot, backend),
				backend.Problem, clickQuery)
			if outcome.compare(worst) < 0 {
				worst = outcome
				b.Query = clickQuery
			}
		}
	}

	for _, p := range r.Parents {
		parent := model.ObjectRef{Kind: model.KindGateway, ObjectName: p.Gateway}
		if gateway := g.boxes[parent.String()]; gateway != nil {
			g.addIncomingEdge(gateway, b, worst, b.Query)
		}
	}
}

// clientBox returns the Box at which the connections of a workload to another Box start. To show a failure, a workload
// is drawn apart from its own Service.
func (g *graph) clientBox(client model.ObjectRef, to *Box, works bool) *Box {
	from := g.boxRepresenting(client)
	if from == to && !works {
		return g.ensureBox(client, Health{})
	}
	return from
}

// boxRepresenting returns the Box that stands in for an object, or else the object's own Box.
func (g *graph) boxRepresenting(ref model.ObjectRef) *Box {
	if b := g.standInBoxes[ref]; b != nil {
		return b
	}
	return g.ensureBox(ref, Health{})
}
