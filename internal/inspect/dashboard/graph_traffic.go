package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/text/plural"
)

// missingTargetFailureTime is how long a link whose Service or port is gone counts as a failure. After that it is only
// Doubtful, because nothing shows whether the client still tries.
const missingTargetFailureTime = 2 * time.Minute

// The units of Edge.PerMinute.
const (
	unitConnections = "connections"
	unitRequests    = "requests"
	unitLookups     = "lookups"
)

// addTraffic adds an Edge for each observed link. A link to a deleted Service or port is a problem only if a pod used
// it until the end, still exists, and has not since connected to another port of that Service.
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
		wasInUse := l.activeSource != "" && l.seenAt.Sub(l.activeAt) < rateWindow
		if g.missingTargetReason(l) != "" && (!wasInUse || superseded) {
			continue
		}
		if l.protocol != "icmp" { // explain cannot trace ICMP, which has no ports
			g.addLink(l)
		}
	}
}

// addLink adds an Edge for connections that the nodes have observed.
func (g *graph) addLink(l link) {
	e := Edge{Verdict: Verdict{Outcome: Passes}, Query: Query{To: l.sampleDest.String(), Protocol: l.protocol}}
	label := fmt.Sprintf("%d/%s", l.port, l.protocol)

	// Start with what the check has found about the Service's port.
	missingTarget := g.missingTargetReason(l)
	if l.to.Kind == "Service" {
		if s, i := g.findServicePort(l.linkKey); i >= 0 {
			e = g.edgeToPort(s, i, l.isExternal)
			label = portText(s.Ports[i])
		} else {
			e.Query.To = fmt.Sprintf("%s.%s:%d", l.to.Name, l.to.Namespace, l.port)
		}
		if l.isExternal || l.from.Namespace == "" { // explain by IP: only pods can resolve Service names
			e.Query.To = l.sampleDest.String()
		}
	}

	// Leave out connections to the cluster DNS that get answers. Every pod has one, and they would clutter the map.
	isClusterDNS := l.port == 53 && l.to.Namespace == "kube-system"
	works := e.Outcome == Passes && l.outcome() == Passes && missingTarget == ""
	if works && isClusterDNS && g.filter.namespace != l.to.Namespace {
		return
	}

	e.Observed = true
	e.Connections = l.connectionCount
	e.PerMinute = l.perMinute()
	e.Unit = unitConnections
	e.Query.From = l.sampleSource
	e.Query.Namespace = cmp.Or(l.from.Namespace, e.Query.Namespace)

	to := g.boxRepresenting(l.to)
	from := g.clientBox(l.from, to, works)
	if missingTarget != "" {
		g.blameMissingTarget(from, to, &e, l)
	} else if l.outcome() != Passes {
		g.blame(from, to, &e, l.problem(), l.describeFailures())
	}
	g.addEdge(from, to, label, e)
}

// blame attributes failures in the traffic from one Box to another to a problem, and gives e its verdict. If the check
// has found the destination broken, the failures are an effect of that. Otherwise they are the new problem p.
func (g *graph) blame(from, to *Box, e *Edge, p Problem, effect string) {
	problem := g.problems[e.ProblemID]
	if e.Outcome != Fails {
		p.ID = to.ID + " " + p.ID
		p.From = from.ID
		p.Subject = from.shortName() + " → " + to.shortName()
		problem = g.report(to, p)
		if problem.From != from.ID {
			problem.Subject = "several clients → " + to.shortName()
		}
	}

	problem.addEffect(from, effect)
	if problem.Outcome.compare(e.Outcome) <= 0 {
		e.Verdict = problem.verdict()
	}
}

// blameMissingTarget reports a link whose Service or port no longer exists.
func (g *graph) blameMissingTarget(from, to *Box, e *Edge, l link) {
	p := Problem{
		ID:      "missing",
		Outcome: Fails,
		Cause:   g.missingTargetReason(l),
		Fix:     "restore the Service, or stop the client from calling it",
	}

	if time.Since(l.seenAt) > missingTargetFailureTime {
		p.Outcome = Doubtful
	}

	s := g.snapshot.Service(l.to.ObjectName)
	if s != nil {
		p.ID = fmt.Sprintf("missing %d/%s", l.port, l.protocol)
		p.Cause += model.PrefixIfNotEmpty(", only ", plural.List(portTexts(s.Ports), maxEdgeLabels))
		p.Fix = "restore the Service's port and protocol, or change the client"
		if to.Outcome == Fails { // probably the same edit has broken the Service
			e.Verdict = to.Verdict
		}
	}

	g.blame(from, to, e, p, fmt.Sprintf("used port %d/%s, which is gone", l.port, l.protocol))
	if s == nil {
		to.markMissing()
		to.worsen(e.Verdict)
	}
}

// findServicePort returns the destination Service of a link and the index of the port. The index is -1 if the Service
// or the port does not exist.
func (g *graph) findServicePort(l linkKey) (*model.Service, int) {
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
	s, i := g.findServicePort(l.linkKey)
	switch {
	case l.to.Kind != "Service" || i >= 0:
		return ""
	case s == nil:
		return "the Service was deleted after these connections"
	}
	return fmt.Sprintf("the Service no longer has port %d/%s", l.port, l.protocol)
}

// addRequests marks the edges of an Ingress or a route as seen, with their rates and failures.
func (g *graph) addRequests(l requestLink) {
	route := g.boxes[l.route.String()]
	if route == nil { // no rule matched, or the route was deleted
		return
	}

	if l.service == (model.ServiceName{}) {
		g.addRouteTotal(route, l)
		return
	}

	// The edge is missing if the route has had another backend since, or if the proxy used a default backend.
	declared := g.edges[[2]string{route.ID, serviceRef(l.service).String()}]
	if declared == nil && !l.isProblem {
		return
	}

	e := Edge{Verdict: Verdict{Outcome: Passes}, Observed: true, PerMinute: l.perMinute(), Unit: unitRequests}
	e.Query = route.Query
	if declared != nil {
		e.Query = declared.Query
	}

	// The declared edge covers all ports of the Service, so look for findings about this port alone.
	backend := linkKey{to: serviceRef(l.service), port: l.port, protocol: model.TCP.String()}
	if s, i := g.findServicePort(backend); i >= 0 {
		e.Verdict = g.edgeToPort(s, i, viaClusterIP).Verdict
	} else if declared != nil {
		e.Verdict = declared.Verdict
	}

	to := g.boxRepresenting(backend.to)
	if l.isProblem {
		g.blame(route, to, &e, l.problem(), l.describeFailures())
	}
	g.addEdge(route, to, "", e)
}

// addRouteTotal shows all requests of a route on the edge that leads to it, and reports those that fail in the proxy.
func (g *graph) addRouteTotal(route *Box, l requestLink) {
	if l.isProblem {
		problem := g.problems[route.ProblemID]
		isExplained := route.Outcome == Fails && l.mainCause() == model.CauseInvalidRoute
		if !isExplained {
			p := l.problem()
			p.ID = route.ID + " " + p.ID
			p.Subject = route.ID
			problem = g.report(route, p)
		}
		problem.addEffect(route, l.describeFailures())
		route.worsen(problem.verdict())
	}

	for _, e := range route.incoming {
		if l.isProblem {
			e.worsen(route.Verdict)
		}
		if len(route.incoming) == 1 { // the proxies do not count a route's requests by Gateway
			e.Observed = true
			e.PerMinute = l.perMinute()
			e.Unit = unitRequests
		}
	}
}

func (l requestLink) problem() Problem {
	cause := l.mainCause()
	diagnosis := observed.Diagnose(cause)
	return Problem{ID: string(cause), Outcome: Fails, Cause: diagnosis.Cause, Fix: diagnosis.Fix, Since: l.since()}
}

func (l requestLink) describeFailures() string {
	attempts, failures := l.totalsOfRun()
	requests := plural.Count(max(attempts, failures), "request")
	return fmt.Sprintf("%d of the last %s failed%s", failures, requests, l.describeLull())
}

// addFailedName adds an Edge from a workload to a Service that it asks for, but that does not exist.
func (g *graph) addFailedName(l nameLink) {
	if l.strictOutcome() == Passes || g.snapshot.Service(l.service) != nil {
		return
	}

	diagnosis := observed.DiagnoseName(l.service, l.similar)
	p := Problem{
		ID:      "name",
		Outcome: l.strictOutcome(),
		Cause:   "the name does not resolve: " + diagnosis.Cause,
		Fix:     diagnosis.Fix,
		Since:   l.since(),
	}

	e := Edge{
		Verdict:   Verdict{Outcome: Passes},
		Observed:  true,
		PerMinute: l.perMinute(),
		Unit:      unitLookups,
		Query:     Query{From: l.sampleSource, To: l.service.Name + "." + l.service.Namespace, Namespace: l.from.Namespace},
	}

	from := g.boxRepresenting(l.from)
	to := g.boxRepresenting(serviceRef(l.service))
	_, failures := l.totalsOfRun()
	g.blame(from, to, &e, p, plural.Count(failures, "recent lookup")+" failed"+l.describeLull())
	g.addEdge(from, to, "", e)

	to.markMissing()
	to.worsen(e.Verdict)
}

// shortName names a Box in a problem. The kind is left out for Services and workloads, which are most boxes.
func (b *Box) shortName() string {
	if b.Namespace == "" || b.Role == RoleEntry {
		return b.ID
	}
	return b.Namespace + "/" + b.Name
}
