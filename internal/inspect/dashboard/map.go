package dashboard

import (
	"cmp"
	"maps"
	"slices"

	"minato/internal/model"
)

// The limits of one Map. Beyond them, users choose a namespace or search.
const (
	MaxBoxes = 60
	MaxEdges = 120
	// maxNeighbors limits the boxes that one box brings along, so that a popular one leaves room for other failures.
	maxNeighbors = 3
)

// MapSource says where the edges of a Map come from.
type MapSource string

// The bases. The edges that objects declare are part of every Map.
const (
	MapLoading     MapSource = "reading" // the nodes have not answered yet
	MapFromFlows   MapSource = "flows"
	MapFromObjects MapSource = "objects"
)

// Map shows who connects to whom. Its lists are sorted by ID.
type Map struct {
	Basis        MapSource `json:"basis"`
	Problem      string    `json:"problem,omitempty"` // why connections may be missing
	Boxes        []*Box    `json:"boxes"`
	Edges        []*Edge   `json:"edges"`
	OmittedBoxes int       `json:"moreBoxes,omitempty"` // that pass the filter, but are beyond the limit
	OmittedEdges int       `json:"moreEdges,omitempty"`
}

// Box is the outside, an Ingress, a Gateway, a workload, or a Service together with the workload behind it.
type Box struct {
	ID        string  `json:"id"` // such as "Service shop/web"
	Kind      string  `json:"kind"`
	Namespace string  `json:"namespace,omitempty"`
	Name      string  `json:"name"`
	Workload  string  `json:"workload,omitempty"` // behind a Service, such as "Deployment web"; may be unknown
	Detail    string  `json:"detail,omitempty"`   // a few words
	Outcome   Outcome `json:"outcome"`
	Reason    string  `json:"reason,omitempty"`  // for an Outcome other than Passes
	Query     Query   `json:"question,omitzero"` // zero: that of its worst edge

	rank    int  // as in Health
	matches bool // it passes the filter
	service *model.Service
}

// Edge stands for all connections from one Box to another.
type Edge struct {
	From        string   `json:"from"`
	To          string   `json:"to"`
	Observed    bool     `json:"observed,omitempty"`    // the nodes have seen it; otherwise an object declares it
	Connections int      `json:"connections,omitempty"` // that the nodes track now
	Labels      []string `json:"labels"`                // its first ports or paths
	Outcome     Outcome  `json:"outcome"`               // the worst one
	Reason      string   `json:"reason,omitempty"`
	Query       Query    `json:"question"` // about a connection with this Outcome
}

// Query is the explain.Query that a click asks.
type Query struct {
	From      string `json:"from,omitempty"`
	To        string `json:"to,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Protocol  string `json:"protocol,omitempty"`
}

// compare puts the worse one first.
func (o Outcome) compare(other Outcome) int {
	order := []Outcome{Fails, Doubtful, Passes}
	return slices.Index(order, o) - slices.Index(order, other)
}

func (s *server) buildMap(snapshot *model.Snapshot, checked findings, f filter) Map {
	m := Map{Basis: MapFromObjects}
	recorded := traffic{}
	if last := s.traffic.last.Load(); last != nil {
		recorded = last.value
		m.Problem = last.value.problem
		if recorded.observed {
			m.Basis = MapFromFlows
		}
	} else if s.Flows != nil {
		m.Basis = MapLoading
	}

	g := newGraph(snapshot, checked, f, recorded)
	m.selectFromGraph(g)
	for _, b := range m.Boxes {
		if b.service != nil {
			g.describeService(b, s.NodeLocalServices[b.service.Name])
		}
	}
	return m
}

// selectFromGraph takes the boxes that pass the filter and their neighbors, up to the limits: failures, then doubts, then other
// connections, and then the boxes without any. The choice depends on no count, so it stays while the traffic varies.
func (m *Map) selectFromGraph(g *graph) {
	edges := slices.DeleteFunc(slices.Collect(maps.Values(g.edges)),
		func(e *Edge) bool { return !g.boxes[e.From].matches && !g.boxes[e.To].matches })
	slices.SortFunc(edges, func(a, b *Edge) int {
		return cmp.Or(a.Outcome.compare(b.Outcome), model.CompareBool(b.Observed, a.Observed), compareEdges(a, b))
	})

	edgesByBox := map[string][]*Edge{}
	for _, e := range edges {
		edgesByBox[e.From], edgesByBox[e.To] = append(edgesByBox[e.From], e), append(edgesByBox[e.To], e)
	}

	boxes := slices.DeleteFunc(slices.Collect(maps.Values(g.boxes)),
		func(b *Box) bool { return !b.matches && edgesByBox[b.ID] == nil })
	slices.SortFunc(boxes, func(a, b *Box) int {
		return cmp.Or(a.Outcome.compare(b.Outcome), cmp.Compare(a.rank, b.rank), cmp.Compare(a.ID, b.ID))
	})

	chosen := boxSelection{g, edgesByBox, map[string]*Box{}}
	for _, outcome := range []Outcome{Fails, Doubtful} {
		for _, b := range boxes {
			if b.Outcome == outcome {
				chosen.add(b.ID)
			}
		}

		for _, e := range edges {
			if e.Outcome == outcome && chosen.boxes[e.To] == nil {
				chosen.add(e.From, e.To)
			}
		}

		for _, b := range boxes {
			for _, e := range edgesByBox[b.ID][:min(len(edgesByBox[b.ID]), maxNeighbors)] {
				if e.Outcome == outcome || b.Outcome == outcome {
					chosen.add(e.From, e.To)
				}
			}
		}
	}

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

// boxSelection collects the boxes of a Map.
type boxSelection struct {
	graph      *graph
	edgesByBox map[string][]*Edge
	boxes      map[string]*Box
}

// add adds all these boxes, or none if there is no room for all.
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

// addWithDownstream adds an edge, and the edges that lead on from a new box. So a full map shows whole ways, and not only the
// first step of each.
func (c boxSelection) addWithDownstream(e *Edge) {
	if known := c.boxes[e.To] != nil; c.add(e.From, e.To) && !known {
		for _, next := range c.edgesByBox[e.To] {
			if next.From == e.To {
				c.addWithDownstream(next)
			}
		}
	}
}
