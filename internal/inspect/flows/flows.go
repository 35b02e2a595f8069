// Package flows explains tracked connections: which Service a connection belongs to, where it goes, and why.
//
// It is a pure function from a snapshot and an entry of connection tracking to a Flow. The reason is the one that
// explain would give for a new connection of the same client now. If the backend would no longer be chosen, the reason
// says so, because a connection keeps its backend until it ends.
//
// Package nfnl reads the entries from the kernel. Connections that belong to no Service are left out.
package flows

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
)

// ConntrackEntry is a connection in the kernel's connection tracking.
type ConntrackEntry struct {
	Protocol         model.Protocol
	Client, To       netip.AddrPort // source and destination of the first packet
	Backend          netip.AddrPort // source of the replies
	TranslatedClient netip.AddrPort // the client, as the backend sees it
	State            string
	TTLSeconds       int
	Closed           bool // closed by the client or the backend
	UsesDSR          bool // the node uses direct server return for the destination To

	// Service and Ending are set only if State is Ended. The Service is stored by name, because its address may belong to
	// another Service by now.
	Service model.ServiceName
	Ending  model.ScheduledClose
}

// Ended is the state of a connection that minato has closed. The kernel no longer tracks it.
const Ended = "ended"

// Flow is a connection to a Service. Its JSON is the output of `minato flows -o json`.
type Flow struct {
	Event            string         `json:"event,omitempty"` // new or end; only while watching
	Node             string         `json:"node"`            // the node that tracks and translates the connection
	Protocol         string         `json:"protocol"`
	Client           netip.AddrPort `json:"client"`
	ClientPod        string         `json:"clientPod,omitempty"` // namespace/name, if the client is a pod
	Service          string         `json:"service"`
	Kind             string         `json:"kind"` // the type of the frontend, such as ClusterIP
	Frontend         netip.AddrPort `json:"frontend"`
	Backend          netip.AddrPort `json:"backend,omitzero"` // absent if the address is not translated
	BackendPod       string         `json:"backendPod,omitempty"`
	BackendNode      string         `json:"backendNode,omitempty"`
	TranslatedClient netip.Addr     `json:"seenAs"` // the client's address as the backend sees it
	State            string         `json:"state"`
	// until the kernel forgets the connection, if no more packets come
	TTLSeconds int    `json:"leftSeconds"`
	Reason     string `json:"reason"`

	EndReason model.CloseReason `json:"endReason,omitempty"` // why minato has closed the connection, or is about to

	Connection model.Connection `json:"-"` // for asking the node when it will close the connection

	// These are used only by the Summary.
	ClientWorkload string      `json:"-"` // namespace/name, if the client's pod is known
	DeniedPort     ServicePort `json:"-"` // for a denial, the result of ServicePorts.Lookup

	// These are set if NetworkPolicies deny the connection; see FromDenial.
	Direction string   `json:"direction,omitempty"`
	Policies  []string `json:"policies,omitempty"`
	Packets   uint64   `json:"packets,omitempty"`
}

// Index finds the Service of a connection. It belongs to one snapshot and caches backend selections, so it is not safe
// for concurrent use.
type Index struct {
	snapshot          *model.Snapshot
	nodeLocalServices map[model.ServiceName]bool
	frontends         map[frontendKey]frontend
	podNames          map[netip.Addr]string
	backends          map[netip.Addr]*model.Backend // backends that are pods
	backendChoices    map[backendChoiceKey]*backendChoice
}

type frontendKey struct {
	addr     netip.AddrPort // for a NodePort, the IP is 0.0.0.0 or ::
	protocol model.Protocol
}

type frontend struct {
	service *model.Service
	model.Frontend
}

type backendChoiceKey struct {
	service *model.Service
	model.Frontend
	node  string
	scope model.Scope
}

// backendChoice describes the backends that a new connection could get, and why the others are excluded.
type backendChoice struct {
	reason         string
	backends       map[netip.AddrPort]bool
	excluded       map[netip.AddrPort]model.ExclusionReason
	clients        model.SourceFilter
	clusterSources []netip.Prefix // the addresses of nodes and pods, if clients admits them
}

// NewIndex indexes the Services of a snapshot, or just the Service named by only if that is set. nodeLocal holds the
// Services that each node serves locally. pods maps client IPs to "namespace/name".
func NewIndex(s *model.Snapshot, only model.ServiceName, nodeLocal map[model.ServiceName]bool,
	pods map[netip.Addr]string) *Index {
	x := &Index{
		snapshot:          s,
		nodeLocalServices: nodeLocal,
		frontends:         map[frontendKey]frontend{},
		podNames:          pods,
		backends:          map[netip.Addr]*model.Backend{},
		backendChoices:    map[backendChoiceKey]*backendChoice{},
	}

	for svc := range s.Services() {
		for b := range svc.AllBackends() {
			if b.Pod != "" && x.backends[b.Addr.Addr()] == nil {
				x.backends[b.Addr.Addr()] = b
			}
		}
		if only != (model.ServiceName{}) && svc.Name != only {
			continue
		}
		for _, f := range svc.Frontends {
			x.frontends[frontendKey{f.Addr, f.Protocol}] = frontend{svc, f}
		}
	}
	return x
}

// Lookup explains a connection that node n tracks. ok is false if the connection belongs to no indexed Service.
func (x *Index) Lookup(n *model.Node, entry ConntrackEntry) (flow Flow, ok bool) {
	f, ok := x.frontends[frontendKey{entry.To, entry.Protocol}]
	if !ok && slices.Contains(n.Addrs, entry.To.Addr()) {
		// The destination is an address of the node, so it may be a NodePort. Those are indexed under 0.0.0.0 or ::.
		wildcard := netip.IPv4Unspecified()
		if entry.To.Addr().Is6() {
			wildcard = netip.IPv6Unspecified()
		}
		f, ok = x.frontends[frontendKey{netip.AddrPortFrom(wildcard, entry.To.Port()), entry.Protocol}]
		// Another Service may use this node IP and port directly, which takes precedence over the NodePort.
		ok = ok && !f.service.IsNodePortShadowed(entry.To, entry.Protocol)
	}

	if !ok || (entry.State == Ended && entry.Service != f.service.Name) {
		return Flow{}, false
	}

	flow = Flow{
		Node:             n.Name,
		Protocol:         entry.Protocol.String(),
		Client:           entry.Client,
		Service:          f.service.Name.String(),
		Kind:             f.Kind.String(),
		Frontend:         entry.To,
		TranslatedClient: entry.TranslatedClient.Addr(),
		State:            entry.State,
		TTLSeconds:       entry.TTLSeconds,
	}

	flow.ClientPod = x.podNames[entry.Client.Addr()]
	// If the replies come from the original destination, the connection was not translated and has no backend.
	switch {
	case entry.Backend == entry.To && x.nodeLocalServices[f.service.Name]:
		flow.Reason = n.Name + " itself answers"
		return flow, true
	case entry.Backend == entry.To:
		flow.Reason = "not translated, because it began before the node had rules for the Service"
		return flow, true
	}

	flow.Backend = entry.Backend
	scope := model.Outside
	if n.IsLocal(entry.Client.Addr()) {
		scope = model.Inside
	}
	if b := x.backends[entry.Backend.Addr()]; b != nil {
		flow.BackendPod, flow.BackendNode = b.Pod, b.NodeName
	}

	flow.Reason = x.explainBackend(f, n, scope, entry)
	flow.Connection = model.Connection{
		Service:          f.service.Name,
		ServiceFrontend:  f.Frontend,
		TranslatedClient: entry.TranslatedClient,
		BackendKey:       model.BackendKey{Backend: entry.Backend, Protocol: entry.Protocol},
	}
	return flow, true
}

// SetEnding records in the flow when and why minato closed the connection, or will close it.
func (f *Flow) SetEnding(e model.ScheduledClose, now time.Time) {
	f.EndReason = e.Reason
	f.BackendPod = cmp.Or(e.Pod, f.BackendPod)
	if f.State == Ended {
		f.Reason = fmt.Sprintf("minato ended it %s ago %s", now.Sub(e.At).Round(time.Second), e.Reason.Description())
	} else {
		f.Reason += fmt.Sprintf("; minato ends it in %s %s", max(0, e.At.Sub(now)).Round(time.Second), e.Reason.Description())
	}
}

// explainBackend says why the connection goes to its backend, or why a new connection no longer would.
func (x *Index) explainBackend(f frontend, n *model.Node, scope model.Scope, entry ConntrackEntry) string {
	key := backendChoiceKey{f.service, f.Frontend, n.Name, scope}
	c := x.backendChoices[key]
	if c == nil {
		c = chooseBackends(x.snapshot, f, n, scope)
		x.backendChoices[key] = c
	}

	state := "still open, but"
	if entry.Closed {
		state = "closed, and"
	}

	why, excluded := c.excluded[entry.Backend]
	switch {
	case !c.clients.Admits(entry.Client.Addr(), c.clusterSources):
		return state + " " + f.service.SourceRangesSetting() + " now excludes the client"
	case c.backends[entry.Backend] && entry.UsesDSR && scope == model.Outside:
		return c.reason + "; direct server return"
	case c.backends[entry.Backend]:
		return c.reason
	case excluded:
		return state + " its backend is " + why.String()
	}
	return state + " its backend is no longer an endpoint"
}

// chooseBackends selects the backends for a new connection to a frontend on node n.
func chooseBackends(s *model.Snapshot, f frontend, n *model.Node, scope model.Scope) *backendChoice {
	sel := model.Select(f.service, f.Frontend, n, scope)
	c := &backendChoice{
		backends: map[netip.AddrPort]bool{},
		excluded: map[netip.AddrPort]model.ExclusionReason{},
		clients:  f.service.SourceFilter(f.Frontend, n).ForScope(scope),
	}
	if c.clients.AdmitsCluster {
		c.clusterSources = s.ClusterSourceCIDRs(n)
	}

	for _, b := range sel.Backends {
		c.backends[b.Addr] = true
	}

	for _, l := range sel.Excluded {
		// Skip duplicates: another backend has the same address, and that backend may well be in use.
		if l.Reason != model.Duplicate {
			c.excluded[l.Backend.Addr] = l.Reason
		}
	}

	parts := []string{fmt.Sprintf("%s, policy %s, 1 of %d", scope, sel.Policy, len(sel.Backends))}
	if f.service.SessionAffinity > 0 {
		parts = append(parts, "session affinity "+f.service.SessionAffinity.String())
	}
	if sel.UsesTerminating {
		parts = append(parts, "no ready endpoints, so terminating ones are used")
	}

	c.reason = strings.Join(parts, "; ")
	return c
}
