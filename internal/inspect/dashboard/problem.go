package dashboard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/text/plural"
)

const (
	// MaxProblems limits the problems that a State lists.
	MaxProblems = 50
	maxEffects  = 3

	// A problem that is found this soon after a page has opened was probably there before.
	firstReadingsTime = 10 * time.Second
)

// Problem is one thing that fails, or is likely to. It is the only source of a verdict: the headline counts the
// problems, and a Box or an Edge is marked only because of one.
type Problem struct {
	ID      string   `json:"id"`
	Outcome Outcome  `json:"outcome"` // Fails or Doubtful
	Subject string   `json:"subject"` // such as "Service shop/cart" or "shop/cart → data/redis"
	Cause   string   `json:"cause"`
	Fix     string   `json:"fix"`
	YAML    string   `json:"yaml,omitempty"` // objects that Fix suggests
	Effects []string `json:"effects"`        // what the live traffic shows
	Since   int64    `json:"since"`          // Unix seconds
	// MayBeOlder is true if the problem already existed when the dashboard began to watch.
	MayBeOlder bool   `json:"mayBeOlder,omitempty"`
	Box        string `json:"box"`            // the ID of the Box at which the problem is
	From       string `json:"from,omitempty"` // for a problem of an Edge, the ID of the Box at which that starts

	effects    []effect
	reason     string          // for tooltips; shorter than Cause
	rank       int             // orders the problems of one Outcome
	namespaces map[string]bool // the namespaces in which it is listed; if there are none, it is listed in all
}

// effect is what a problem does to the traffic of one client.
type effect struct {
	client *Box
	text   string
}

// The ranks of problems. A failed node or component may be the cause of all others, and what clients suffer from now is
// more urgent than a mistake that nobody has run into.
const (
	rankNode = iota - 3
	rankComponent
	rankTraffic
	// The findings of the check follow, by their position in its report.
)

// Verdict is the part of a Box or an Edge that comes from its worst Problem.
type Verdict struct {
	Outcome   Outcome `json:"outcome"`
	Reason    string  `json:"reason,omitempty"`
	ProblemID string  `json:"problem,omitempty"`
}

// verdict returns the Verdict that p causes. p may be nil.
func (p *Problem) verdict() Verdict {
	if p == nil {
		return Verdict{Outcome: Passes}
	}
	return Verdict{Outcome: p.Outcome, Reason: cmp.Or(p.reason, p.Cause), ProblemID: p.ID}
}

func (v *Verdict) worsen(other Verdict) {
	if other.Outcome.compare(v.Outcome) < 0 {
		*v = other
	}
}

// addEffect records what the problem does to the traffic that starts at a Box.
func (p *Problem) addEffect(from *Box, text string) {
	p.effects = append(p.effects, effect{from, text})
	p.rank = min(p.rank, rankTraffic)
	p.affect(from)
}

func (p *Problem) describeEffects() []string {
	lines := []string{}
	for _, e := range p.effects {
		subjectNamesClient := len(p.effects) == 1 && e.client.ID == cmp.Or(p.From, p.Box)
		if subjectNamesClient {
			lines = append(lines, e.text)
		} else {
			lines = append(lines, e.client.shortName()+": "+e.text)
		}
	}
	return plural.Truncate(lines, maxEffects)
}

// affect lists the problem in the namespace of a Box too.
func (p *Problem) affect(b *Box) {
	if b.Namespace != "" {
		p.namespaces[b.Namespace] = true
	}
}

// report adds a problem at a Box. If it exists already, because another client has run into it, report returns the
// existing one. The caller marks the Box or an Edge with the problem's verdict.
func (g *graph) report(at *Box, p Problem) *Problem {
	existing := g.problems[p.ID]
	if existing == nil {
		p.Box = at.ID
		p.namespaces = map[string]bool{}
		p.affect(at)
		g.problems[p.ID] = &p
		return &p
	}

	if p.Outcome.compare(existing.Outcome) < 0 {
		existing.Outcome = p.Outcome
	}
	if p.Since != 0 {
		existing.Since = min(p.Since, cmp.Or(existing.Since, p.Since))
	}
	return existing
}

// reportFinding adds a finding about the object of a Box. It returns nil for a route's finding that only repeats the
// problem of its backend.
func (g *graph) reportFinding(at *Box, f Finding) *Problem {
	if f.code == model.BackendNotReady {
		return nil
	}
	if node := g.findLostNode(f); node != nil {
		if !slices.ContainsFunc(node.effects, func(e effect) bool { return e.client == at }) {
			node.addEffect(at, "it has no endpoint left")
		}
		return node
	}

	p := Problem{
		ID:      fmt.Sprintf("%s %s %s %d", f.object, f.code, f.fieldPath, f.ordinal),
		Outcome: Doubtful,
		Subject: strings.TrimSpace(f.object.String()),
		Cause:   f.Reason,
		Fix:     f.Advice,
		reason:  f.Reason,
		rank:    f.rank,
	}
	if f.Broken {
		p.Outcome = Fails
	}
	if f.rootCause.Text != "" {
		p.Cause += ": " + f.rootCause.Text
		p.Fix = f.rootCause.Fix
	}
	return g.report(at, p)
}

// findLostNode returns the problem of a node if a finding only says that a Service has no endpoints on other nodes.
func (g *graph) findLostNode(f Finding) (node *Problem) {
	s := g.snapshot.Service(f.object.ObjectName)
	if f.code != model.NoEndpoints || f.object.Kind != "Service" || s == nil {
		return nil
	}

	for b := range s.AllBackends() {
		node = g.problems[nodeProblemID(b.NodeName)]
		if node == nil {
			return nil
		}
	}
	return node
}

func nodeProblemID(node string) string { return "Node " + node }

// reportFindings adds the findings about the object of a Box, and returns the worst verdict.
func (g *graph) reportFindings(at *Box, h Health) Verdict {
	worst := Verdict{Outcome: Passes}
	for _, f := range h.Findings {
		worst.worsen(g.reportFinding(at, f).verdict())
	}
	return worst
}

// addNodeProblems reports the nodes that are down, and the components of minato that fail.
func (g *graph) addNodeProblems(nodes []Node, clusterComponents []Component) {
	for _, n := range nodes {
		box := func() *Box { return g.ensureClusterBox("Node", n.Name) }
		if n.Ready && !n.IsSilent {
			g.addComponentProblems(box, "minato on "+n.Name, n.Components)
			continue
		}

		// The components of this node fail because it does, so they are left out.
		p := Problem{
			ID:      nodeProblemID(n.Name),
			Outcome: Fails,
			Subject: "Node " + n.Name,
			Cause:   "the node is not ready",
			Fix:     fmt.Sprintf("check the node's power, network and kubelet; see `kubectl describe node %s`", n.Name),
			rank:    rankNode,
		}
		if n.IsSilent {
			p.Cause = "the node is down or cut off: its heartbeats have stopped"
		}
		b := box()
		b.Detail = "node down"
		b.worsen(g.report(b, p).verdict())
	}

	g.addComponentProblems(func() *Box { return g.ensureClusterBox("cluster", "minato") }, "minato", clusterComponents)
}

// addComponentProblems reports the components that fail. It calls box only if there is one.
func (g *graph) addComponentProblems(box func() *Box, subject string, components []Component) {
	for _, c := range components {
		if c.Error == "" {
			continue
		}

		b := box()
		p := Problem{
			ID:      strings.Join([]string{subject, c.Name, c.Error}, " "),
			Outcome: Fails,
			Subject: subject,
			Cause:   strings.TrimPrefix(c.Name+": "+c.Error, "minato: "),
			Fix:     "run `minato doctor`",
			Since:   max(c.Since, 0),
			rank:    rankComponent,
		}
		b.worsen(g.report(b, p).verdict())
	}
}

// settleVerdicts gives all boxes and edges the final outcome of their problems, which may have got worse since it
// marked them. It unmarks a neighbor whose problem does not concern the chosen namespace, and so is not listed.
func (g *graph) settleVerdicts() {
	for _, e := range g.edges {
		if p := g.problems[e.ProblemID]; p != nil {
			p.affect(g.boxes[e.From])
			p.affect(g.boxes[e.To])
		}
	}

	settle := func(v *Verdict) {
		if p := g.problems[v.ProblemID]; p != nil && g.isListed(p) {
			v.Outcome = p.Outcome
		} else {
			*v = Verdict{Outcome: Passes}
		}
	}
	for _, e := range g.edges {
		settle(&e.Verdict)
	}
	for _, b := range g.boxes {
		settle(&b.Verdict)
	}
}

func (g *graph) isListed(p *Problem) bool {
	isClusterWide := len(p.namespaces) == 0 || p.rank == rankNode
	return g.filter.namespace == "" || p.namespaces[g.filter.namespace] || isClusterWide
}

// listProblems fills in the problems of a State, worst first.
func (g *graph) listProblems(out *State) {
	out.Problems = []*Problem{}
	for _, p := range g.problems {
		if !g.isListed(p) {
			continue
		}

		p.Effects = p.describeEffects()
		out.Problems = append(out.Problems, p)
		if p.Outcome == Fails {
			out.FailureCount++
		} else {
			out.WarningCount++
		}
	}

	slices.SortFunc(out.Problems, func(a, b *Problem) int {
		return cmp.Or(a.Outcome.compare(b.Outcome), cmp.Compare(a.rank, b.rank), cmp.Compare(a.ID, b.ID))
	})
	out.Problems = out.Problems[:min(len(out.Problems), MaxProblems)]
}

// markServices adds the failures of live traffic to the listed Services, which the check alone would show as working.
func markServices(out *State) {
	for i := range out.Services {
		s := &out.Services[i]
		box := serviceRef(model.ServiceName{Namespace: s.Namespace, Name: s.Name}).String()
		for _, p := range out.Problems {
			if p.Box == box && p.From != "" && p.Outcome == Fails {
				s.Working = false
				s.Problems = append(s.Problems, p.Subject+": "+p.Cause)
			}
		}
	}
}

// onsets remembers since when each problem exists. All pages share it.
type onsets struct {
	mu            sync.Mutex
	watchingSince time.Time
	sinceByID     map[string]int64
}

// fillIn sets Since in all problems that exist now, and forgets the others.
func (o *onsets) fillIn(problems map[string]*Problem, watchingSince time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if watchingSince != o.watchingSince {
		o.watchingSince = watchingSince
		o.sinceByID = nil
	}

	current := map[string]int64{}
	for id, p := range problems {
		p.Since = cmp.Or(o.sinceByID[id], p.Since, time.Now().Unix())
		p.MayBeOlder = time.Unix(p.Since, 0).Before(watchingSince.Add(firstReadingsTime))
		current[id] = p.Since
	}
	o.sinceByID = current
}
