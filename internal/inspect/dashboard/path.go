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

// The limits of one Step. The text of the Answer has the rest.
const (
	maxPlaces = 3
	maxStops  = 3 // per Place
)

// Outcome says what happens to a connection at a Stop or a Place.
type Outcome string

// The outcomes.
const (
	Passes   Outcome = "passes"
	Fails    Outcome = "fails"
	Doubtful Outcome = "doubtful"
	Excluded Outcome = "left out"
)

// Step is one row in the drawing of a connection. The connection passes one of its Places.
type Step struct {
	Role          string  `json:"role"` // source, name, entry node, address, Ingress proxy, Gateway, route, backend or end
	Places        []Place `json:"places"`
	OmittedPlaces int     `json:"more,omitempty"` // number of nodes that are not listed
}

// Place holds the Stops of a Step that are on the same node.
type Place struct {
	Caption      string  `json:"caption,omitempty"`
	Hop          bool    `json:"hop,omitempty"` // the connection comes from another node
	Outcome      Outcome `json:"outcome"`       // the best one of its Stops
	Stops        []Stop  `json:"stops"`
	OmittedStops int     `json:"more,omitempty"` // number of Stops that are not listed
}

// Stop is one thing that a connection may pass, such as a pod.
type Stop struct {
	Title   string   `json:"title"`
	Details []string `json:"details"`
	Outcome Outcome  `json:"outcome"`

	node string
}

func stop(outcome Outcome, title string, details ...string) Stop {
	details = slices.DeleteFunc(append([]string{}, details...), func(line string) bool { return line == "" })
	return Stop{Title: title, Details: details, Outcome: outcome}
}

func (s Stop) on(node string) Stop {
	s.node = node
	return s
}

// way collects the Steps of a connection. It decides nothing: every fact comes from the explanation.
type way struct {
	snapshot *model.Snapshot
	steps    []Step
	nodes    []string // on which the connection may be after the last Step; empty if it is on none, or if that is unknown
}

// wayOf draws an explanation.
func wayOf(r explain.Result, s *model.Snapshot) []Step {
	w := way{snapshot: s}
	w.add("source", stop(Passes, r.From.ClientName(), r.From.Location()).on(r.From.Node))
	if l := r.Lookup; l != nil {
		w.add("name", stop(Passes, l.Name, join(l.Addrs)))
	}
	if r.Verdict != explain.NoSuchName {
		w.connection(r, r.HTTP != nil || r.Service == model.IngressService.String())
	}

	switch last := len(w.steps) - 1; {
	case r.Verdict != explain.Delivered:
		unused := !slices.ContainsFunc(w.steps[last].Places, func(p Place) bool { return p.Outcome != Excluded })
		w.add("end", stop(Fails, string(r.Verdict), r.Reason))
		if unused { // the connection ends before these endpoints
			w.steps[last], w.steps[last+1] = w.steps[last+1], w.steps[last]
		}
	case r.Doubt != "":
		w.add("end", stop(Doubtful, "doubtful", r.Doubt))
	case len(r.Backends) == 0 && (r.HTTP == nil || len(r.HTTP.Backends) == 0):
		w.add("end", stop(Passes, string(r.Verdict), r.Reason))
	}
	return w.steps
}

func (w *way) connection(r explain.Result, toProxy bool) {
	if r.Node != "" {
		w.add("entry node", entryStop(r))
	} else if r.Addr.IsValid() && len(r.Backends) == 0 {
		w.add("address", stop(Passes, explain.FormatAddrPort(r.Addr), model.PrefixIfNotEmpty("Service ", r.Service)))
	}

	if r.Gateway != nil {
		w.gateway(r)
		return
	}
	if !toProxy {
		w.spread("backend", endpointStops(r.Backends, r.Excluded, false, r.Pinned))
		return
	}

	w.spread("Ingress proxy", endpointStops(r.Backends, r.Excluded, true, r.Pinned))
	q := r.HTTP
	if q == nil {
		return
	}
	if len(r.Backends) == 0 {
		w.spread("Ingress proxy", w.proxyStops(r))
	}
	if q.Route != "" {
		w.add("route", stop(Passes, q.Host+q.Path, q.Route))
	}
	w.spread("backend", endpointStops(q.Backends, q.Excluded, false, nil))
}

// gateway adds the Steps from the listener of a Gateway on.
func (w *way) gateway(r explain.Result) {
	g := r.Gateway
	backends := r.Backends
	unused := r.Excluded
	if r.HTTP != nil {
		w.spread("proxy", endpointStops(backends, unused, false, r.Pinned))
		backends = r.HTTP.Backends
		unused = r.HTTP.Excluded
	}

	if g.Name != "" {
		w.add("Gateway", stop(Passes, g.Name, model.PrefixIfNotEmpty("listener ", g.ListenerText),
			model.PrefixIfNotEmpty("class ", g.Class)))
	}
	if g.Route != "" {
		w.add("route", stop(Passes, g.Route, append([]string{fmt.Sprintf("rules[%d]", *g.Rule)}, g.Filters...)...))
	}
	if g.Route != "" || r.Verdict == explain.Delivered {
		w.spread("backend", endpointStops(backends, unused, false, nil))
	}
}

// add adds a Step with one Stop.
func (w *way) add(role string, s Stop) {
	p := Place{Outcome: s.Outcome, Stops: []Stop{s}}
	if s.node != "" {
		p.Hop = w.leaves(s.node)
		if p.Hop {
			p.Caption = "hop to " + s.node
		}
		w.nodes = []string{s.node}
	}
	w.steps = append(w.steps, Step{Role: role, Places: []Place{p}})
}

// leaves reports whether the connection may have to leave its node to reach this one.
func (w *way) leaves(node string) bool {
	return slices.ContainsFunc(w.nodes, func(n string) bool { return n != node })
}

// spread adds a Step with a Place for each node. Failures come first, so that the limits never hide them.
func (w *way) spread(role string, stops []Stop) {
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

	step := Step{Role: role, OmittedPlaces: max(0, len(nodes)-maxPlaces)}
	for _, node := range slices.Sorted(slices.Values(nodes[:len(nodes)-step.OmittedPlaces])) {
		step.Places = append(step.Places, w.place(node, byNode[node]))
	}

	w.steps = append(w.steps, step)
	w.nodes = reached
}

func (w *way) place(node string, stops []Stop) Place {
	p := Place{
		Outcome:      stops[0].Outcome,
		Stops:        stops[:min(len(stops), maxStops)],
		OmittedStops: max(0, len(stops)-maxStops),
	}
	if slices.ContainsFunc(stops, func(s Stop) bool { return s.Outcome == Passes }) {
		p.Outcome = Passes
	}

	p.Hop = node != "" && p.Outcome != Excluded && w.leaves(node)
	switch {
	case node == "":
	case p.Outcome == Excluded || len(w.nodes) == 0:
		p.Caption = "on " + node
	case !p.Hop:
		p.Caption = "stays on " + node
	case slices.Contains(w.nodes, node):
		p.Caption = "stays on or hops to " + node
	default:
		p.Caption = "hop to " + node
	}
	return p
}

func entryStop(r explain.Result) Stop {
	service := model.PrefixIfNotEmpty("Service ", r.Service) + model.PrefixIfNotEmpty(", its ", r.Kind) +
		model.PrefixIfNotEmpty(", policy ", r.Policy)
	if r.UsesDSR() {
		service += ", direct server return"
	}
	if r.HasMultipleEntryNodes() && !r.BGP.OnLAN {
		service += "; the router may choose another node that advertises the address"
	}
	return stop(Passes, r.Node, explain.FormatAddrPort(r.Addr)+"/"+r.Protocol, service).on(r.Node)
}

// proxyStops returns the Ingress proxies if the explanation does not reach them through a Service.
func (w *way) proxyStops(r explain.Result) (all []Stop) {
	if r.Node != "" {
		return []Stop{stop(Passes, "Ingress proxy of "+r.Node).on(r.Node)}
	}

	class := ""
	if i := w.snapshot.Ingress(r.HTTP.Ingress); i != nil {
		class = i.Class
	}
	if len(r.HTTP.Proxies) == 0 {
		return []Stop{stop(Passes, "the Ingress controller"+model.PrefixIfNotEmpty(" of class ", class))}
	}

	namespace, _, _ := strings.Cut(r.HTTP.Proxies[0], "/")
	nodeOf := map[string]string{}
	for s := range w.snapshot.ServicesInNamespace(namespace) {
		for b := range s.AllBackends() {
			nodeOf[b.Pod] = b.NodeName
		}
	}

	for _, pod := range r.HTTP.Proxies {
		all = append(all, stop(Passes, pod, model.PrefixIfNotEmpty("class ", class)).on(nodeOf[pod]))
	}
	return all
}

func endpointStops(
	used []explain.Backend, unused []explain.ExcludedBackend, proxies bool, pin *explain.AffinityPin,
) (all []Stop) {
	add := func(outcome Outcome, addr netip.AddrPort, pod, node, share, why string) {
		s := stop(outcome, pod, explain.FormatAddrPort(addr)+share, why)
		switch {
		case pod == "" && proxies && node != "":
			s.Title = "Ingress proxy of " + node
		case pod == "":
			s = stop(outcome, explain.FormatAddrPort(addr), strings.Trim(share, " ()"), why)
		}
		all = append(all, s.on(node))
	}

	for _, c := range used {
		share := fmt.Sprintf(" (%.3g%%)", 100*c.Probability)
		switch {
		case pin != nil && pin.Backend != c.Addr:
			add(Excluded, c.Addr, c.Pod, c.Node, "", "session affinity keeps the client elsewhere")
		case c.Verdict == explain.Delivered:
			add(Passes, c.Addr, c.Pod, c.Node, share, c.OnwardPath)
		default:
			add(Fails, c.Addr, c.Pod, c.Node, share, string(c.Verdict)+model.PrefixIfNotEmpty(": ", c.OnwardPath))
		}
	}

	for _, l := range unused {
		add(Excluded, l.Addr, l.Pod, l.Node, "", l.Reason)
	}
	return all
}

// join lists the first addresses of a name.
func join(addrs []netip.Addr) string {
	return strings.Join(plural.Truncate(model.Strings(addrs), maxStops), ", ")
}
