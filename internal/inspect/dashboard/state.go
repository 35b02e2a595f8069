package dashboard

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/apply/status"
	"minato/internal/model"
)

// The maximum lengths of the lists in a State. In a large cluster, users search instead of scrolling.
const (
	MaxServices  = 200
	MaxBackends  = 100 // per Service
	MaxIngresses = 100
	MaxRoutes    = 6 // per Ingress
	MaxPods      = 5
)

// State holds everything that the page shows: Services, nodes, and the status of components. Its lists may be empty but
// are never nil, because the page's JavaScript would fail on null.
type State struct {
	Instance      string `json:"instance"`
	Revision      uint64 `json:"revision"`
	TotalServices int    `json:"total"` // number of Services
	// number of Services that match the search text; at most MaxServices are listed
	MatchingServices  int         `json:"matching"`
	Services          []Service   `json:"services"`
	Nodes             []Node      `json:"nodes"`
	ClusterComponents []Component `json:"cluster"` // components that belong to no node

	Ingresses         []Ingress `json:"ingresses"`
	MatchingIngresses int       `json:"matchingIngresses"`   // includes those beyond MaxIngresses, which are not listed
	HasCheckResult    bool      `json:"checked"`             // the first check has finished
	BrokenCount       int       `json:"broken"`              // number of broken Services and Ingresses
	NotChecked        []string  `json:"notChecked"`          // the parts of the cluster that could not be checked
	Remote            bool      `json:"remote,omitempty"`    // the cluster is read through a kubeconfig
	Namespace         string    `json:"namespace,omitempty"` // if set, only this namespace is listed
	Outage            string    `json:"outage,omitempty"`    // why the State may be out of date

	NamespaceFixed bool        `json:"fixed,omitempty"` // Namespace was set on the command line
	Map            Map         `json:"map"`
	Namespaces     []Namespace `json:"namespaces"` // the choices for the page's namespace filter

	Problems     []*Problem `json:"problems"` // the worst MaxProblems
	FailureCount int        `json:"failures"` // number of problems that are failures, listed or not
	WarningCount int        `json:"warnings"` // number of the other problems
	Coverage     Coverage   `json:"coverage"`
}

// Namespace summarizes a namespace that has Services or failures.
type Namespace struct {
	Name         string `json:"name"`
	ServiceCount int    `json:"services"`
	FailureCount int    `json:"broken,omitempty"` // number of its problems that are failures
}

// Service is one Service with its addresses and endpoints.
type Service struct {
	Namespace       string     `json:"namespace"`
	Name            string     `json:"name"`
	Type            string     `json:"type"`
	Selector        string     `json:"selector,omitempty"`
	ExternalName    string     `json:"externalName,omitempty"`
	Ports           []string   `json:"ports"` // "80/tcp"
	Frontends       []Frontend `json:"frontends"`
	Backends        []Backend  `json:"backends"`
	OmittedBackends int        `json:"more,omitempty"` // number of backends that are not listed
	NodeLocal       bool       `json:"own,omitempty"`  // each node serves it locally, without endpoints
	Problems        []string   `json:"problems,omitempty"`
	Readiness       string     `json:"readiness,omitempty"` // such as "2 of 3 endpoints ready"
	Working         bool       `json:"working,omitempty"`   // every port has a ready endpoint, and nothing is broken
	Health
}

// Frontend is an address at which a Service answers.
type Frontend struct {
	Addr     netip.AddrPort `json:"addr"`
	Protocol string         `json:"protocol"`
	Kind     string         `json:"kind"`
}

// Backend is one endpoint, with all its ports.
type Backend struct {
	Addr    netip.Addr `json:"addr"`
	Ports   []uint16   `json:"ports"`
	Pod     string     `json:"pod,omitempty"` // "namespace/name"
	Node    string     `json:"node,omitempty"`
	State   string     `json:"state"`           // "ready", "terminating" or "not ready"
	IsProxy bool       `json:"proxy,omitempty"` // the endpoint is an Ingress or Gateway proxy
}

// Node is one node with the status of its components.
type Node struct {
	Name       string       `json:"name"`
	Addrs      []netip.Addr `json:"addrs"`
	Ready      bool         `json:"ready"`
	IsSilent   bool         `json:"silent,omitempty"` // its heartbeats have stopped
	Components []Component  `json:"components"`
}

// Component is the status of one component of minato. A non-empty Error means that the component is failing.
type Component struct {
	Name            string `json:"name"`
	AppliedRevision uint64 `json:"applied"`
	SeenRevision    uint64 `json:"seen"`
	Error           string `json:"error,omitempty"`
	Note            string `json:"note,omitempty"`   // a warning that does not count as a failure
	Since           int64  `json:"since"`            // Unix seconds
	IsLagging       bool   `json:"behind,omitempty"` // healthy, but has not applied the newest snapshot yet
}

// buildState builds a State from the current snapshot, the component status and the last check. It lists the Services
// and Ingresses that pass the filter, with the worst findings first.
func (s *server) buildState(f filter) State {
	snapshot := s.Source.Current()
	out := State{
		Instance:   s.Instance,
		Revision:   snapshot.Revision,
		Services:   []Service{},
		Ingresses:  []Ingress{},
		NotChecked: []string{},
		Remote:     s.isRemote(),
		Namespace:  f.namespace,
	}

	out.NamespaceFixed = f.fixedNamespace != ""
	if out.Remote {
		if err := s.Outage(); err != nil {
			out.Outage = err.Error()
		}
	}

	in := inputs{traffic: s.traffic.lastValue(), activity: s.activity.lastValue()}
	if last := s.findings.last.Load(); last != nil && last.err != nil {
		out.NotChecked = append(out.NotChecked, "all Services and Ingresses: "+last.err.Error())
	} else if last != nil {
		in.findings = last.value
		out.HasCheckResult = true
		out.NotChecked = append(out.NotChecked, in.findings.notChecked...)
	}

	s.addServices(&out, snapshot, in.findings, f)
	addIngresses(&out, snapshot, in.findings, f)
	s.addNodes(&out, snapshot)
	s.describeCoverage(&out, in, f)

	in.nodes = out.Nodes
	in.clusterComponents = out.ClusterComponents
	g := newGraph(snapshot, in, f)
	s.onsets.fillIn(g.problems, s.attendance.watchingSince())
	g.listProblems(&out)
	markServices(&out)
	out.Map = s.buildMap(g, in.traffic)
	out.Namespaces = listNamespaces(g)
	return out
}

// listNamespaces counts the Services and failures per namespace. If the command line has named a namespace, it skips
// all others.
func listNamespaces(g *graph) []Namespace {
	byName := map[string]Namespace{}
	for s := range g.snapshot.Services() {
		n := byName[s.Name.Namespace]
		n.ServiceCount++
		byName[s.Name.Namespace] = n
	}

	for _, p := range g.problems {
		if p.Outcome != Fails {
			continue
		}
		for name := range p.namespaces {
			n := byName[name]
			n.FailureCount++
			byName[name] = n
		}
	}

	namespaces := []Namespace{}
	for name, n := range byName {
		if only := g.filter.fixedNamespace; only == "" || name == only {
			n.Name = name
			namespaces = append(namespaces, n)
		}
	}
	slices.SortFunc(namespaces, func(a, b Namespace) int { return cmp.Compare(a.Name, b.Name) })
	return namespaces
}

// addServices counts the Services in the filter's namespace, and lists those that match the search text, worst first.
func (s *server) addServices(out *State, snapshot *model.Snapshot, checked findings, f filter) {
	var matching []*model.Service
	health := map[*model.Service]Health{}
	for svc := range snapshot.Services() {
		if !f.includesNamespace(svc.Name.Namespace) {
			continue
		}

		out.TotalServices++
		if h := checked.serviceHealth(svc); h.Rank != 0 {
			health[svc] = h
			if h.Broken {
				out.BrokenCount++
			}
		}

		if serviceMatches(svc, f.text) {
			matching = append(matching, svc)
		}
	}

	slices.SortStableFunc(matching, func(a, b *model.Service) int {
		return health[a].compare(health[b])
	})

	conflicts := map[model.ServiceName][]string{}
	for _, c := range snapshot.Conflicts() {
		conflicts[c.Loser] = append(conflicts[c.Loser], c.String())
	}

	out.MatchingServices = len(matching)
	for _, svc := range matching[:min(len(matching), MaxServices)] {
		listed := s.describeService(svc, conflicts[svc.Name])
		listed.Health = health[svc]
		listed.Working = listed.Working && !listed.Broken
		out.Services = append(out.Services, listed)
	}
}

func addIngresses(out *State, snapshot *model.Snapshot, checked findings, f filter) {
	for i := range snapshot.Ingresses() {
		if !f.includesNamespace(i.Name.Namespace) {
			continue
		}
		health := checked.ingresses[i.Name]
		if health.Broken {
			out.BrokenCount++
		}
		if listed, ok := searchIngress(i, f.text); ok {
			listed.Health = health
			out.Ingresses = append(out.Ingresses, listed)
		}
	}

	addGateways(out, snapshot, checked, f)
	slices.SortStableFunc(out.Ingresses, func(a, b Ingress) int { return a.compare(b.Health) })
	out.MatchingIngresses = len(out.Ingresses)
	out.Ingresses = out.Ingresses[:min(len(out.Ingresses), MaxIngresses)]
}

// addNodes lists the nodes with their components, as reported by the local status board or by a remote cluster's pods.
func (s *server) addNodes(out *State, snapshot *model.Snapshot) {
	byNode := map[string][]Component{}
	if s.Board != nil {
		for _, e := range s.Board.Entries() {
			byNode[e.Node] = append(byNode[e.Node], newComponent(e, e.AppliedRevision < snapshot.Revision))
		}
	}

	var silent []string
	if s.SilentNodes != nil {
		silent = s.SilentNodes()
	}

	if last := s.agentStatus.last.Load(); last != nil && last.err != nil {
		out.NotChecked = append(out.NotChecked, "the status of minato's pods: "+last.err.Error())
	} else if last != nil {
		byNode = last.value.Components
		silent = last.value.SilentNodes
		out.NotChecked = append(out.NotChecked, last.value.NotChecked...)
	}

	out.ClusterComponents = append([]Component{}, byNode[""]...)
	out.Nodes = []Node{}
	for n := range snapshot.Nodes() {
		out.Nodes = append(out.Nodes, Node{
			Name:       n.Name,
			Addrs:      append([]netip.Addr{}, n.Addrs...),
			Ready:      n.Ready,
			IsSilent:   slices.Contains(silent, n.Name),
			Components: append([]Component{}, byNode[n.Name]...),
		})
	}
	slices.SortFunc(out.Nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
}

func newComponent(e status.Entry, behind bool) Component {
	return Component{
		Name:            e.Component,
		AppliedRevision: e.AppliedRevision,
		SeenRevision:    e.AttemptedRevision,
		Error:           e.Error,
		Note:            e.Note,
		Since:           e.Since.Unix(),
		IsLagging:       behind && e.Error == "",
	}
}

// serviceMatches reports whether the Service's name, selector or one of its addresses contains the search text.
func serviceMatches(s *model.Service, text string) bool {
	return text == "" || anyContains(text, s.Name.String(), s.Selector) ||
		slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return anyContains(text, f.Addr.String()) })
}

// anyContains reports whether any of the values contains text, ignoring their case. text must be in lower case.
func anyContains(text string, values ...string) bool {
	return slices.ContainsFunc(values, func(v string) bool { return strings.Contains(strings.ToLower(v), text) })
}

// describeService converts a Service for the page. conflicts has one message for each of its addresses that another
// Service has taken.
func (c Config) describeService(svc *model.Service, conflicts []string) Service {
	out := Service{
		Namespace:    svc.Name.Namespace,
		Name:         svc.Name.Name,
		Type:         svc.Type.String(),
		Selector:     svc.Selector,
		ExternalName: svc.ExternalName,
		Ports:        portTexts(svc.Ports),
		Frontends:    []Frontend{},
		Backends:     []Backend{},
		NodeLocal:    c.NodeLocalServices[svc.Name],
		Problems:     append(svc.Findings.Texts(), conflicts...),
	}

	r := serviceReadiness(svc)
	out.Readiness = r.String()
	out.Working = r.allPortsReady()
	if out.NodeLocal {
		out.Readiness = "answered by every node itself"
		out.Working = true
	}
	if svc.Headless {
		out.Type = "headless"
	}

	for _, f := range svc.Frontends {
		out.Frontends = append(out.Frontends, Frontend{f.Addr, f.Protocol.String(), f.Kind.String()})
	}

	// The snapshot has one backend per address and port. Merge them by address; beyond MaxBackends, only count them.
	indexByAddr := map[netip.Addr]int{}
	for b := range svc.AllBackends() {
		i, listed := indexByAddr[b.Addr.Addr()]
		if !listed {
			i = len(indexByAddr)
			indexByAddr[b.Addr.Addr()] = i
			if i < MaxBackends {
				out.Backends = append(out.Backends, Backend{
					Addr:    b.Addr.Addr(),
					Ports:   []uint16{},
					Pod:     b.Pod,
					Node:    b.NodeName,
					State:   backendState(b),
					IsProxy: svc.Name == model.IngressService || svc.GatewayUID != "",
				})
			}
		}

		if i < MaxBackends && b.Addr.Port() != 0 && !slices.Contains(out.Backends[i].Ports, b.Addr.Port()) {
			out.Backends[i].Ports = append(out.Backends[i].Ports, b.Addr.Port())
		}
	}

	out.OmittedBackends = max(0, len(indexByAddr)-MaxBackends)
	needsEndpoints := !out.NodeLocal && len(svc.Shares) == 0 && svc.Type != model.TypeExternalName
	if len(indexByAddr) == 0 && needsEndpoints {
		out.Problems = append(out.Problems, "no endpoints")
	}
	return out
}

func backendState(b *model.Backend) string {
	switch {
	case b.Terminating:
		return "terminating"
	case b.Ready:
		return "ready"
	}
	return "not ready"
}
