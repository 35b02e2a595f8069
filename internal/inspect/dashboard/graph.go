package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/query"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/ingress"
	"minato/internal/text/plural"
)

const maxEdgeLabels = 4

// graph holds all boxes and edges of the map, before filtering. Whether one is drawn as failing depends on the last
// check of the cluster and on the observed connections.
type graph struct {
	snapshot *model.Snapshot
	findings findings
	filter   filter
	boxes    map[string]*Box
	edges    map[[2]string]*Edge
	// standInBoxes holds, for an object without its own Box, the Box that represents it. A workload is represented by its
	// Service, and a Gateway's Service by the Gateway.
	standInBoxes map[model.ObjectRef]*Box
	routePlan    *route.Plan // nil until canaryPaths needs it
}

func newGraph(s *model.Snapshot, checked findings, f filter, recorded traffic) *graph {
	g := &graph{
		snapshot:     s,
		findings:     checked,
		filter:       f,
		boxes:        map[string]*Box{},
		edges:        map[[2]string]*Edge{},
		standInBoxes: map[model.ObjectRef]*Box{},
	}

	for gateway := range s.GatewayAPI.Gateways.Values() {
		if gateway.Class != "" { // no class: the Gateway could not be read, and is only assumed to exist
			g.addGateway(gateway)
		}
	}

	workloads := mergeCallerWorkloads(recorded.workloads, checked.calls)
	for svc := range s.Services() {
		// Skip the Service of a Gateway that was added above, because the Gateway's Box represents it.
		if svc.GatewayUID == "" || g.standInBoxes[serviceRef(svc.Name)] == nil {
			g.addService(svc, workloads)
		}
	}

	for i := range s.Ingresses() {
		g.addIngress(i)
	}

	for r := range s.GatewayAPI.Routes.Values() {
		g.addRoute(r)
	}

	for _, c := range checked.calls {
		g.addCall(c)
	}

	g.addTraffic(recorded)
	return g
}

// addTraffic adds an Edge for each observed link. Links to a deleted Service or port are shown as failures, unless the
// client is gone too or has since connected to another port of that Service.
func (g *graph) addTraffic(recorded traffic) {
	lastSeen := map[[2]model.ObjectRef]time.Time{}
	for _, l := range recorded.links {
		pair := [2]model.ObjectRef{l.from, l.to}
		if l.seenAt.After(lastSeen[pair]) {
			lastSeen[pair] = l.seenAt
		}
	}

	for _, l := range recorded.links {
		superseded := l.seenAt.Before(lastSeen[[2]model.ObjectRef{l.from, l.to}])
		if g.missingTargetReason(l) != "" && (l.sampleSource == "" || superseded) {
			continue
		}

		deniedRecently := recorded.listedAt.Sub(l.deniedAt) < maxDenialAge
		g.addLink(l, deniedRecently)
	}
}

func (g *graph) ensureBox(ref model.ObjectRef, h Health) *Box {
	id := strings.TrimSpace(ref.String())
	if g.boxes[id] == nil {
		g.boxes[id] = &Box{
			ID:        id,
			Kind:      ref.Kind,
			Namespace: ref.Namespace,
			Name:      cmp.Or(ref.Name, ref.Kind),
			Outcome:   h.outcome(),
			Reason:    h.worstReason(),
			rank:      h.Rank,
		}
		g.boxes[id].passesFilter = ref.Name != "" && g.filter.includesNamespace(ref.Namespace) &&
			anyContains(g.filter.text, ref.ObjectName.String())
	}
	return g.boxes[id]
}

// extendFilterMatch lets a Box pass the filter if matches returns true. By default only the Box's name is searched,
// whereas the page's lists also search fields such as addresses and hosts.
func (g *graph) extendFilterMatch(b *Box, matches func() bool) {
	b.passesFilter = b.passesFilter || (g.filter.includesNamespace(b.Namespace) && matches())
}

// addEdge merges e, which covers one port or path, into the Edge between two boxes. The worst outcome wins.
func (g *graph) addEdge(from, to *Box, label string, e Edge) {
	key := [2]string{from.ID, to.ID}
	merged := g.edges[key]
	if merged == nil {
		merged = &Edge{From: from.ID, To: to.ID, Labels: []string{}, Outcome: Passes, Query: e.Query}
		g.edges[key] = merged
	}

	// The merged Edge shows the worst outcome. In a tie, observed traffic wins over a connection that is only configured.
	order := e.Outcome.compare(merged.Outcome)
	firstObserved := e.Observed && !merged.Observed
	if order < 0 || (order == 0 && firstObserved) {
		merged.Outcome = e.Outcome
		merged.Reason = e.Reason
		merged.Query = e.Query
	}

	merged.Observed = merged.Observed || e.Observed
	merged.Connections += e.Connections
	if label != "" && len(merged.Labels) < maxEdgeLabels && !slices.Contains(merged.Labels, label) {
		merged.Labels = append(merged.Labels, label)
	}
}

func (g *graph) outsideBox() *Box { return g.ensureBox(model.ObjectRef{Kind: kindOutside}, Health{}) }

// Values for the external argument of edgeToPort.
const (
	viaClusterIP    = false
	viaExternalAddr = true
)

// edgeToPort returns an Edge that leads to one port of a Service, with its Outcome, Reason and Query filled in. The
// caller sets where the Edge starts.
func (g *graph) edgeToPort(s *model.Service, index int, external bool) Edge {
	h := g.findings.serviceHealth(s).forPort(s, index, external)
	p := s.Ports[index]
	e := Edge{
		Outcome: h.outcome(),
		Reason:  h.worstReason(),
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
	e := Edge{Outcome: Passes}
	to := g.boxRepresenting(serviceRef(name))
	if s != nil && port != nil {
		e = g.edgeToPort(s, slices.Index(s.Ports, *port), viaClusterIP)
	}

	// Controllers differ in whether a bad backend reference breaks traffic. The check has taken that into account when it
	// rated the Ingress or route, so use that rating if it is worse.
	if problem != nil && from.Outcome.compare(e.Outcome) < 0 {
		e.Outcome = from.Outcome
		e.Reason = problem.Text
	}

	if s == nil {
		to.Detail = "not found"
		to.Outcome = e.Outcome
		to.Reason = e.Reason
		to.rank = from.rank
	}

	e.Query = clickQuery
	g.addEdge(from, to, label, e)
	return e.Outcome
}

// addIncomingEdge adds the Edge that leads to an Ingress, Gateway or route b. backends is the worst outcome of b's
// backends. The Edge shows b's problem only if that is worse, because the backends' own edges show theirs.
func (g *graph) addIncomingEdge(from, b *Box, backends Outcome, clickQuery Query) {
	e := Edge{Outcome: Passes, Query: clickQuery}
	if b.Outcome.compare(backends) < 0 {
		e.Outcome = b.Outcome
		e.Reason = b.Reason
	}
	g.addEdge(from, b, "", e)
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

// addLink adds an Edge for connections that the nodes have observed.
func (g *graph) addLink(l link, deniedRecently bool) {
	e := Edge{Outcome: Passes, Query: Query{To: l.sampleDest.String(), Protocol: l.protocol}}
	label := fmt.Sprintf("%d/%s", l.port, l.protocol)
	if l.protocol == "icmp" { // explain cannot trace ICMP, which has no ports
		return
	}

	// Start with what the check has found about the Service's port.
	if l.to.Kind == "Service" {
		if s, i := g.findServicePort(l); i >= 0 {
			e = g.edgeToPort(s, i, l.isExternal)
			label = portText(s.Ports[i])
		} else if why := g.missingTargetReason(l); why != "" {
			e.Outcome = Fails
			e.Reason = why
			e.Query.To = fmt.Sprintf("%s.%s:%d", l.to.Name, l.to.Namespace, l.port)
		}
		if l.isExternal || l.from.Namespace == "" { // explain by IP: only pods can resolve Service names
			e.Query.To = l.sampleDest.String()
		}
	}

	// Show a failure seen in real traffic, unless the check has found a worse problem with the port.
	if outcome, reason := l.outcome(deniedRecently); outcome != Passes && outcome.compare(e.Outcome) <= 0 {
		e.Outcome = outcome
		e.Reason = reason
	}

	// Leave out working connections to the cluster DNS. Every pod has one, and they would clutter the map.
	isClusterDNS := l.port == 53 && l.to.Namespace == "kube-system"
	if e.Outcome == Passes && isClusterDNS && g.filter.namespace != l.to.Namespace {
		return
	}

	e.Observed = true
	e.Connections = l.connectionCount
	e.Query.From = l.sampleSource
	e.Query.Namespace = cmp.Or(l.from.Namespace, e.Query.Namespace)

	to := g.boxRepresenting(l.to)
	if l.to.Kind == "Service" && g.snapshot.Service(l.to.ObjectName) == nil {
		to.Detail = "not found"
		to.Outcome = Fails
		to.Reason = g.missingTargetReason(l)
	}
	g.connectClient(l.from, to, label, e)
}

// findServicePort returns the destination Service of a link and the index of the port. The index is -1 if the Service
// or the port does not exist.
func (g *graph) findServicePort(l link) (*model.Service, int) {
	s := g.snapshot.Service(l.to.ObjectName)
	if s == nil {
		return nil, -1
	}
	return s, slices.IndexFunc(s.Ports, func(p model.Port) bool {
		return p.Protocol.String() == l.protocol && (p.Port == l.port || p.NodePort == l.port)
	})
}

// missingTargetReason returns a message if the Service or the port of a link no longer exists, and "" otherwise.
// Conntrack cannot show this failure, because refused connections leave no entry.
func (g *graph) missingTargetReason(l link) string {
	s, i := g.findServicePort(l)
	switch {
	case l.to.Kind != "Service" || i >= 0:
		return ""
	case s == nil:
		return "the Service was deleted after these connections"
	}
	return fmt.Sprintf("the Service no longer has port %d/%s", l.port, l.protocol)
}

func (g *graph) connectClient(client model.ObjectRef, to *Box, label string, e Edge) {
	from := g.boxRepresenting(client)
	if from == to && e.Outcome != Passes { // to show the failure, draw the workload apart from its own Service
		from = g.ensureBox(client, Health{})
	}
	if from != to {
		g.addEdge(from, to, label, e)
	}
}

// boxRepresenting returns the Box that stands in for an object, or else the object's own Box.
func (g *graph) boxRepresenting(ref model.ObjectRef) *Box {
	if b := g.standInBoxes[ref]; b != nil {
		return b
	}
	return g.ensureBox(ref, Health{})
}

// outcome reports whether the link's connections succeed. If they do not, reason says why.
func (l link) outcome(deniedRecently bool) (o Outcome, reason string) {
	if l.isAllowedNow { // the denials are from before the policies were fixed
		return Passes, ""
	}

	switch {
	case l.deniedPackets > 0 && deniedRecently:
		return Fails, "a NetworkPolicy denies it"
	case l.deniedPackets > 0:
		return Doubtful, "a NetworkPolicy has denied it earlier"
	case l.unansweredCount > 0 && l.unansweredCount == l.connectionCount:
		return Fails, plural.Count(l.connectionCount, "connection") + " got no answer"
	case l.unansweredCount > 0:
		return Doubtful, fmt.Sprintf("%d of %d connections got no answer", l.unansweredCount, l.connectionCount)
	}
	return Passes, ""
}
