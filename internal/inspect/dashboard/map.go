package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// The size limits of a Map. To see the rest of a larger cluster, users choose a namespace or search.
const (
	MaxBoxes = 300
	MaxEdges = 600
	// maxNeighbors limits the neighbors shown for one failing box, so that it leaves room for other failures.
	maxNeighbors = 3
)

// MapSource says where the edges of a Map come from.
type MapSource string

// The sources of a Map. The edges derived from Services, Ingresses and routes are always included.
const (
	MapLoading     MapSource = "reading" // the nodes have not answered yet
	MapFromFlows   MapSource = "flows"
	MapFromObjects MapSource = "objects"
)

// Map is the graph of connections that a page draws. Its lists are sorted by ID.
type Map struct {
	EdgeSource       MapSource `json:"basis"`
	IncompleteReason string    `json:"problem,omitempty"` // why connections may be missing
	Boxes            []*Box    `json:"boxes"`
	Edges            []*Edge   `json:"edges"`
	OmittedBoxes     int       `json:"moreBoxes,omitempty"` // boxes that pass the filter but exceed the limit
	OmittedEdges     int       `json:"moreEdges,omitempty"`
}

// Box is a vertex of a Map: the external clients, an Ingress, a Gateway, a workload, or a Service together with its
// workload.
type Box struct {
	ID        string   `json:"id"` // such as "Service shop/web"
	Kind      string   `json:"kind"`
	Role      Role     `json:"role"`
	Namespace string   `json:"namespace,omitempty"`
	Name      string   `json:"name"`
	Workload  string   `json:"workload,omitempty"` // the workload behind a Service, such as "Deployment web"
	Detail    string   `json:"detail,omitempty"`   // short status, such as "2/3 ready"
	Ports     []string `json:"ports,omitempty"`    // the first few ports of a Service
	Query     Query    `json:"question,omitzero"`  // sent on a click; if zero, the page uses the worst edge's Query
	Verdict

	rank         int // as in Health
	passesFilter bool
	service      *model.Service
	incoming     []*Edge // for an Ingress, a Gateway or a route: the edges that lead to it
}

// Role decides the shape of a Box.
type Role string

// The roles.
const (
	RoleEntry   Role = "entry" // an Ingress, a Gateway or a route
	RoleService Role = "service"
	RoleMissing Role = "missing" // a Service that does not exist
	RoleOther   Role = "workload"
)

func roleOf(kind string) Role {
	switch {
	case kind == "Service":
		return RoleService
	case kind == "Ingress", kind == model.KindGateway, strings.HasSuffix(kind, "Route"):
		return RoleEntry
	}
	return RoleOther
}

func (b *Box) markMissing() {
	b.Role = RoleMissing
	b.Detail = "not found"
}

// Edge summarizes all connections from one Box to another.
type Edge struct {
	From        string   `json:"from"`
	To          string   `json:"to"`
	Observed    bool     `json:"observed,omitempty"`    // seen by the nodes, rather than only declared by an object
	Connections int      `json:"connections,omitempty"` // number of connections that are open now
	PerMinute   int      `json:"perMinute,omitempty"`   // over the last minute
	Unit        string   `json:"unit,omitempty"`        // what PerMinute counts, such as "requests"
	Labels      []string `json:"labels"`                // the first few ports or paths
	Query       Query    `json:"question"`              // sent on a click; selects a connection with this Outcome
	Verdict
}

// Query is the explain.Query that the page sends when a Box or an Edge is clicked.
type Query struct {
	From      string `json:"from,omitempty"`
	To        string `json:"to,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Protocol  string `json:"protocol,omitempty"`
}

// compare orders outcomes from worst to best.
func (o Outcome) compare(other Outcome) int {
	order := []Outcome{Fails, Doubtful, Passes}
	return slices.Index(order, o) - slices.Index(order, other)
}

// buildMap returns the part of the graph that passes the filter and fits the limits.
func (s *server) buildMap(g *graph, recorded traffic) Map {
	m := Map{EdgeSource: MapFromObjects, IncompleteReason: recorded.incompleteReason}
	if recorded.hasListedFlows {
		m.EdgeSource = MapFromFlows
	} else if s.Flows != nil && s.traffic.last.Load() == nil {
		m.EdgeSource = MapLoading
	}

	if g.filter.focus != "" {
		for _, b := range g.boxes {
			b.passesFilter = b.ID == g.filter.focus
		}
	}

	m.selectFromGraph(g)
	for _, b := range m.Boxes {
		if b.service != nil {
			g.describeService(b, s.NodeLocalServices[b.service.Name])
		}
	}
	return m
}

// selectFromGraph fills m with the boxes that pass the filter and their neighbors, up to the limits. Failures have
// priority, then doubtful connections, then working ones, then unconnected boxes. Connection counts play no role, so
// the selection is stable while traffic varies.
func (m *Map) selectFromGraph(g *graph) {
	// Keep an edge if either of its boxes passes the filter. Sort failures first, then observed traffic.
	edges := slices.DeleteFunc(slices.Collect(maps.Values(g.edges)),
		func(e *Edge) bool { return !g.boxes[e.From].passesFilter && !g.boxes[e.To].passesFilter })
	slices.SortFunc(edges, func(a, b *Edge) int {
		return cmp.Or(a.Outcome.compare(b.Outcome), model.CompareBool(b.Observed, a.Observed), compareEdges(a, b))
	})

	edgesByBox := map[string][]*Edge{}
	for _, e := range edges {
		edgesByBox[e.From], edgesByBox[e.To] = append(edgesByBox[e.From], e), append(edgesByBox[e.To], e)
	}

	// Keep the boxes that pass the filter or are connected by one of these edges. Sort failures first.
	boxes := slices.DeleteFunc(slices.Collect(maps.Values(g.boxes)),
		func(b *Box) bool { return !b.passesFilter && edgesByBox[b.ID] == nil })
	slices.SortFunc(boxes, func(a, b *Box) int {
		return cmp.Or(a.Outcome.compare(b.Outcome), cmp.Compare(a.rank, b.rank), cmp.Compare(a.ID, b.ID))
	})

	// Select boxes in the order of priority. Once the selection is full, further calls add nothing.
	chosen := boxSelection{graph: g, edgesByBox: edgesByBox, boxes: map[string]*Box{}}
	chosen.addByOutcome(Fails, boxes, edges)
	chosen.addByOutcome(Doubtful, boxes, edges)
	for _, e := range edges {
		chosen.addWithDownstream(e)
	}

	for _, b := range boxes {
		if edgesByBox[b.ID] == nil {
			chosen.add(b.ID)
		}
	}

	m.Boxes = slices.AppendSeq([]*Box{}, maps.Values(chosen.boxes))
	m.Edges = []*Edge{}
	for _, e := range edges {
		if chosen.boxes[e.From] != nil && chosen.boxes[e.To] != nil && len(m.Edges) < MaxEdges {
			m.Edges = append(m.Edges, e)
		}
	}

	m.OmittedBoxes = len(boxes) - len(m.Boxes)
	m.OmittedEdges = len(edges) - len(m.Edges)
	slices.SortFunc(m.Boxes, func(a, b *Box) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(m.Edges, compareEdges)
}

func compareEdges(a, b *Edge) int {
	return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
}

// boxSelection collects the boxes of a Map, up to MaxBoxes.
type boxSelection struct {
	graph      *graph
	edgesByBox map[string][]*Edge
	boxes      map[string]*Box
}

// addByOutcome selects the boxes that have the given outcome, then the boxes at both ends of the edges that have it,
// and finally a few of their neighbors.
func (c boxSelection) addByOutcome(outcome Outcome, boxes []*Box, edges []*Edge) {
	for _, b := range boxes {
		if b.Outcome == outcome {
			c.add(b.ID)
		}
	}

	// Add only one client per destination, so that the many clients of one broken Service do not fill the map.
	for _, e := range edges {
		if e.Outcome == outcome && c.boxes[e.To] == nil {
			c.add(e.From, e.To)
		}
	}

	for _, b := range boxes {
		adjacent := c.edgesByBox[b.ID]
		for _, e := range adjacent[:min(len(adjacent), maxNeighbors)] {
			if e.Outcome == outcome || b.Outcome == outcome {
				c.add(e.From, e.To)
			}
		}
	}
}

// add selects all the given boxes. If they do not all fit, it selects none and returns false.
func (c boxSelection) add(ids ...string) bool {
	ids = slices.DeleteFunc(ids, func(id string) bool { return c.boxes[id] != nil })
	if len(c.boxes)+len(ids) > MaxBoxes {
		return false
	}
	for _, id := range ids {
		c.boxes[id] = c.graph.boxes[id]
	}
	return true
}

// addWithDownstream selects both boxes of an edge, and then recursively the boxes that the destination connects to. A
// map that reaches its size limit then shows whole paths instead of only the first hop of each.
func (c boxSelection) addWithDownstream(e *Edge) {
	alreadySelected := c.boxes[e.To] != nil
	added := c.add(e.From, e.To)
	if !added || alreadySelected {
		return
	}

	for _, next := range c.edgesByBox[e.To] {
		if next.From == e.To {
			c.addWithDownstream(next)
		}
	}
}
