package dashboard

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// These limit how many nodes and endpoints one Step shows. Explanation.Text has the complete lists.
const (
	maxPlaces = 3
	maxStops  = 3 // per NodeGroup
)

// Outcome says what happens to a connection at a Stop or a NodeGroup.
type Outcome string

// The outcomes.
const (
	Passes   Outcome = "passes"
	Fails    Outcome = "fails"
	Doubtful Outcome = "doubtful"
	Excluded Outcome = "left out"
)

// Step is one row in the drawing of a connection, such as "backend". Its Places are alternatives: the connection goes
// through one of them.
type Step struct {
	// source, name, entry node, address, Ingress proxy, Gateway, route, backend or end
	Role          string      `json:"role"`
	Places        []NodeGroup `json:"places"`
	OmittedPlaces int         `json:"more,omitempty"` // number of nodes that are not listed
}

// NodeGroup is one node within a Step, with the Stops on that node.
type NodeGroup struct {
	Caption            string  `json:"caption,omitempty"`
	ComesFromOtherNode bool    `json:"hop,omitempty"` // the connection comes from another node
	Outcome            Outcome `json:"outcome"`       // the best outcome among the Stops
	Stops              []Stop  `json:"stops"`
	OmittedStops       int     `json:"more,omitempty"` // number of Stops that are not listed
}

// Stop is one element that a connection may pass through, such as a pod or a route.
type Stop struct {
	Title   string   `json:"title"`
	Details []string `json:"details"`
	Outcome Outcome  `json:"outcome"`

	node string
}

func newStop(outcome Outcome, title string, details ...string) Stop {
	details = slices.DeleteFunc(append([]string{}, details...), func(line string) bool { return line == "" })
	return Stop{Title: title, Details: details, Outcome: outcome}
}

func (s Stop) onNode(node string) Stop {
	s.node = node
	return s
}

// pathBuilder collects the Steps of a connection. It only formats an explain.Result, and does no tracing itself.
type pathBuilder struct {
	snapshot     *model.Snapshot
	steps        []Step
	currentNodes []string // the nodes that the connection may be on after the last Step; empty if outside or unknown
}

// buildPath converts an explanation into the Steps that the page draws.
func buildPath(r explain.Result, s *model.Snapshot) []Step {
	b := pathBuilder{snapshot: s}
	b.addStep("source", newStop(Passes, r.From.ClientName(), r.From.Location()).onNode(r.From.Node))
	if l := r.Lookup; l != nil {
		b.addStep("name", newStop(Passes, l.Name, formatAddrs(l.Addrs)))
	}
	if r.Verdict != explain.NoSuchName {
		toProxy := r.HTTP != nil || r.Service == model.IngressService.String()
		b.addConnection(r, toProxy)
	}

	// Add a final Step with the verdict, unless the connection simply ends at its backends.
	last := len(b.steps) - 1
	switch {
	case r.Verdict != explain.Delivered:
		allExcluded := !slices.ContainsFunc(b.steps[last].Places, func(p NodeGroup) bool { return p.Outcome != Excluded })
		b.addStep("end", newStop(Fails, string(r.Verdict), r.Reason))
		if allExcluded { // no endpoint of the last Step is reached, so the verdict goes above that Step
			b.steps[last], b.steps[last+1] = b.steps[last+1], b.steps[last]
		}
	case r.Doubt != "":
		b.addStep("end", newStop(Doubtful, "doubtful", r.Doubt))
	case len(r.Backends) == 0 && (r.HTTP == nil || len(r.HTTP.Backends) == 0):
		b.addStep("end", newStop(Passes, string(r.Verdict), r.Reason))
	}
	return b.steps
}

// addConnection adds the Steps from the entry node to the backends. toProxy is true if the connection goes through an
// Ingress proxy.
func (b *pathBuilder) addConnection(r explain.Result, toProxy bool) {
	if r.Node != "" {
		b.addStep("entry node", entryStop(r))
	} else if r.Addr.IsValid() && len(r.Backends) == 0 {
		b.addStep("address", newStop(Passes, explain.FormatAddrPort(r.Addr), model.PrefixIfNotEmpty("Service ", r.Service)))
	}

	if r.Gateway != nil {
		b.addGateway(r)
		return
	}
	if !toProxy {
		b.addStepByNode("backend", endpointStops(r.Backends, r.Excluded, plainEndpoints, r.AffinityPin))
		return
	}

	b.addStepByNode("Ingress proxy", endpointStops(r.Backends, r.Excluded, proxyEndpoints, r.AffinityPin))
	request := r.HTTP
	if request == nil {
		return
	}

	if len(r.Backends) == 0 {
		b.addStepByNode("Ingress proxy", b.proxyStops(r))
	}
	if request.Route != "" {
		b.addStep("route", newStop(Passes, request.Host+request.Path, request.Route))
	}
	b.addStepByNode("backend", endpointStops(request.Backends, request.Excluded, plainEndpoints, nil))
}

// addGateway adds the Steps of a connection through a Gateway: proxy, listener, route and backends.
func (b *pathBuilder) addGateway(r explain.Result) {
	g := r.Gateway
	backends := r.Backends
	unused := r.Excluded
	// For HTTP, r.Backends are the Gateway's proxies, and the real backends are in r.HTTP.
	if r.HTTP != nil {
		b.addStepByNode("proxy", endpointStops(backends, unused, plainEndpoints, r.AffinityPin))
		backends = r.HTTP.Backends
		unused = r.HTTP.Excluded
	}

	if g.Name != "" {
		b.addStep("Gateway", newStop(Passes, g.Name, model.PrefixIfNotEmpty("listener ", g.ListenerText),
			model.PrefixIfNotEmpty("class ", g.Class)))
	}
	if g.Route != "" {
		details := append([]string{fmt.Sprintf("rules[%d]", *g.Rule)}, g.Filters...)
		b.addStep("route", newStop(Passes, g.Route, details...))
	}
	if g.Route != "" || r.Verdict == explain.Delivered {
		b.addStepByNode("backend", endpointStops(backends, unused, plainEndpoints, nil))
	}
}

func (b *pathBuilder) addStep(role string, s Stop) {
	p := NodeGroup{Outcome: s.Outcome, Stops: []Stop{s}}
	if s.node != "" {
		p.ComesFromOtherNode = b.needsHop(s.node)
		if p.ComesFromOtherNode {
			p.Caption = "hop to " + s.node
		}
		b.currentNodes = []string{s.node}
	}
	b.steps = append(b.steps, Step{Role: role, Places: []NodeGroup{p}})
}

// needsHop reports whether the connection may have to leave its current node to reach the given node.
func (b *pathBuilder) needsHop(node string) bool {
	return slices.ContainsFunc(b.currentNodes, func(n string) bool { return n != node })
}

// addStepByNode adds a Step that groups the stops by node. It sorts failures first, so that they survive when a long
// list is truncated.
func (b *pathBuilder) addStepByNode(role string, stops []Stop) {
	if len(stops) == 0 {
		return
	}

	order := []Outcome{Fails, Passes, Excluded}
	slices.SortStableFunc(stops, func(a, b Stop) int {
		return slices.Index(order, a.Outcome) - slices.Index(order, b.Outcome)
	})

	var nodes, reached []string
	byNode := map[string][]Stop{}
	for _, s := range stops {
		if byNode[s.node] == nil {
			nodes = append(nodes, s.node)
		}
		byNode[s.node] = append(byNode[s.node], s)
		if s.Outcome == Passes && s.node != "" {
			reached = append(reached, s.node)
		}
	}

	// Nodes with failures come first in nodes. Truncate the list before sorting by name, so that these nodes are kept.
	step := Step{Role: role, OmittedPlaces: max(0, len(nodes)-maxPlaces)}
	listed := nodes[:len(nodes)-step.OmittedPlaces]
	for _, node := range slices.Sorted(slices.Values(listed)) {
		step.Places = append(step.Places, b.newPlace(node, byNode[node]))
	}

	b.steps = append(b.steps, step)
	b.currentNodes = reached
}

// newPlace groups the stops on one node. Its caption says whether the connection stays on the node or hops to it.
func (b *pathBuilder) newPlace(node string, stops []Stop) NodeGroup {
	p := NodeGroup{
		Outcome:      stops[0].Outcome,
		Stops:        stops[:min(len(stops), maxStops)],
		OmittedStops: max(0, len(stops)-maxStops),
	}
	if slices.ContainsFunc(stops, func(s Stop) bool { return s.Outcome == Passes }) {
		p.Outcome = Passes
	}

	p.ComesFromOtherNode = node != "" && p.Outcome != Excluded && b.needsHop(node)
	switch {
	case node == "": // the node is unknown, so there is no caption
	case p.Outcome == Excluded || len(b.currentNodes) == 0:
		p.Caption = "on " + node
	case !p.ComesFromOtherNode:
		p.Caption = "stays on " + node
	case slices.Contains(b.currentNodes, node):
		p.Caption = "stays on or hops to " + node
	default:
		p.Caption = "hop to " + node
	}
	return p
}

// entryStop describes the node at which the connection enters the Service.
func entryStop(r explain.Result) Stop {
	service := model.PrefixIfNotEmpty("Service ", r.Service) + model.PrefixIfNotEmpty(", its ", r.FrontendKind) +
		model.PrefixIfNotEmpty(", policy ", r.TrafficPolicy)
	if r.UsesDSR() {
		service += ", direct server return"
	}
	if r.HasMultipleEntryNodes() && !r.BGP.OnLAN {
		service += "; the router may choose another node that advertises the address"
	}
	return newStop(Passes, r.Node, explain.FormatAddrPort(r.Addr)+"/"+r.Protocol, service).onNode(r.Node)
}

// proxyStops returns a Stop for each Ingress proxy. It is used when no Service is in front of the proxies, so that
// r.Backends does not list them.
func (w *pathBuilder) proxyStops(r explain.Result) (stops []Stop) {
	if r.Node != "" {
		return []Stop{newStop(Passes, "Ingress proxy of "+r.Node).onNode(r.Node)}
	}

	class := ""
	if i := w.snapshot.Ingress(r.HTTP.Ingress); i != nil {
		class = i.Class
	}
	if len(r.HTTP.Proxies) == 0 {
		return []Stop{newStop(Passes, "the Ingress controller"+model.PrefixIfNotEmpty(" of class ", class))}
	}

	// Find the node of each proxy pod among the endpoints of the Services in the proxies' namespace.
	namespace, _, _ := strings.Cut(r.HTTP.Proxies[0], "/")
	nodeOf := map[string]string{}
	for s := range w.snapshot.ServicesInNamespace(namespace) {
		for backend := range s.AllBackends() {
			nodeOf[backend.Pod] = backend.NodeName
		}
	}

	for _, pod := range r.HTTP.Proxies {
		stops = append(stops, newStop(Passes, pod, model.PrefixIfNotEmpty("class ", class)).onNode(nodeOf[pod]))
	}
	return stops
}

type endpointKind int

const (
	plainEndpoints endpointKind = iota
	proxyEndpoints
)

// endpointStops returns a Stop for each used and each excluded endpoint. If pin is set, session affinity excludes all
// endpoints but the pinned one.
func endpointStops(
	used []explain.Backend, unused []explain.ExcludedBackend, kind endpointKind, pin *explain.AffinityPin,
) (stops []Stop) {
	add := func(outcome Outcome, addr netip.AddrPort, pod, node, share, reason string) {
		s := newStop(outcome, pod, explain.FormatAddrPort(addr)+share, reason)
		// The title is normally the pod's name. Without a pod, use the node or the address.
		switch {
		case pod == "" && kind == proxyEndpoints && node != "":
			s.Title = "Ingress proxy of " + node
		case pod == "":
			s = newStop(outcome, explain.FormatAddrPort(addr), strings.Trim(share, " ()"), reason)
		}
		stops = append(stops, s.onNode(node))
	}

	for _, backend := range used {
		share := fmt.Sprintf(" (%.3g%%)", 100*backend.Probability)
		switch {
		case pin != nil && pin.Backend != backend.Addr:
			add(Excluded, backend.Addr, backend.Pod, backend.Node, "", "session affinity keeps the client elsewhere")
		case backend.Verdict == explain.Delivered:
			add(Passes, backend.Addr, backend.Pod, backend.Node, share, backend.OnwardPath)
		default:
			add(Fails, backend.Addr, backend.Pod, backend.Node, share,
				string(backend.Verdict)+model.PrefixIfNotEmpty(": ", backend.OnwardPath))
		}
	}

	for _, excluded := range unused {
		add(Excluded, excluded.Addr, excluded.Pod, excluded.Node, "", excluded.Reason)
	}
	return stops
}

func formatAddrs(addrs []netip.Addr) string {
	return strings.Join(plural.Truncate(model.Strings(addrs), maxStops), ", ")
}
