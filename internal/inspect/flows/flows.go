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
	Protocol   model.Protocol
	Client, To netip.AddrPort // of the first packet
	Backend    netip.AddrPort // source of the replies
	SeenAs     netip.AddrPort // the client, as the backend sees it
	State      string
	TTLSeconds int
	Closed     bool // by its own ends
	DSR        bool // the node has direct server return for To

	// These are set in the state Ended. Another Service may have the address by now.
	Service model.ServiceName
	Ending  model.ScheduledClose
}

// Ended is the state of a connection that minato has ended. The kernel no longer tracks it.
const Ended = "ended"

// Flow is a connection to a Service. Its JSON is the output of `minato flows -o json`.
type Flow struct {
	Event       string         `json:"event,omitempty"` // new or end; only while watching
	Node        string         `json:"node"`            // the node that tracks and translates the connection
	Protocol    string         `json:"protocol"`
	Client      netip.AddrPort `json:"client"`
	ClientPod   string         `json:"clientPod,omitempty"` // namespace/name, if the client is a pod
	Service     string         `json:"service"`
	Kind        string         `json:"kind"` // kind of the frontend
	Frontend    netip.AddrPort `json:"frontend"`
	Backend     netip.AddrPort `json:"backend,omitzero"` // absent if the address is not translated
	BackendPod  string         `json:"backendPod,omitempty"`
	BackendNode string         `json:"backendNode,omitempty"`
	SeenAs      netip.Addr     `json:"seenAs"` // the client's address as the backend sees it
	State       string         `json:"state"`
	TTLSeconds  int            `json:"leftSeconds"` // until the kernel forgets the connection, if no more packets come
	Reason      string         `json:"reason"`

	EndReason model.CloseReason `json:"endReason,omitempty"` // why minato has ended it, or is about to

	Connection model.Connection `json:"-"` // as far as drain.Timers needs it

	// These are set if NetworkPolicies deny the connection; see FromDenial.
	Direction string   `json:"direction,omitempty"`
	Policies  []string `json:"policies,omitempty"`
	Packets   uint64   `json:"packets,omitempty"`
}

// Index finds the Service of a connection. It belongs to one snapshot and remembers earlier choices, so only one
// goroutine may use it.
type Index struct {
	except    map[model.ServiceName]bool
	frontends map[address]frontend
	pods      map[netip.Addr]string
	backends  map[netip.Addr]*model.Backend // backends that are pods
	chosen    map[selection]*choice
}

type address struct {
	addr     netip.AddrPort // unspecified for a NodePort
	protocol model.Protocol
}

type frontend struct {
	service *model.Service
	model.Frontend
}

type selection struct {
	service *model.Service
	model.Frontend
	node  string
	scope model.Scope
}

type choice struct {
	reason   string
	backends map[netip.AddrPort]bool
	left     map[netip.AddrPort]model.ExclusionReason
	clients  []netip.Prefix // ranges of admitted clients; empty: everyone
}

// NewIndex indexes the Services of a snapshot. If only is not the zero name, it indexes only that Service. The Services
// in except are answered by the node itself. pods maps addresses to "namespace/name", to name the clients.
func NewIndex(s *model.Snapshot, only model.ServiceName, except map[model.ServiceName]bool,
	pods map[netip.Addr]string) *Index {
	x := &Index{
		except:    except,
		frontends: map[address]frontend{},
		pods:      pods,
		backends:  map[netip.Addr]*model.Backend{},
		chosen:    map[selection]*choice{},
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
			x.frontends[address{f.Addr, f.Protocol}] = frontend{svc, f}
		}
	}
	return x
}

// Lookup explains a connection that node n tracks. ok is false if the connection belongs to no indexed Service.
func (x *Index) Lookup(n *model.Node, t ConntrackEntry) (flow Flow, ok bool) {
	f, ok := x.frontends[address{t.To, t.Protocol}]
	if !ok && slices.Contains(n.Addrs, t.To.Addr()) {
		any := netip.IPv4Unspecified()
		if t.To.Addr().Is6() {
			any = netip.IPv6Unspecified()
		}
		f, ok = x.frontends[address{netip.AddrPortFrom(any, t.To.Port()), t.Protocol}]
		ok = ok && !f.service.IsNodePortShadowed(t.To, t.Protocol) // the index may lack the other Service
	}

	if !ok || (t.State == Ended && t.Service != f.service.Name) {
		return Flow{}, false
	}

	flow = Flow{
		Node:       n.Name,
		Protocol:   t.Protocol.String(),
		Client:     t.Client,
		Service:    f.service.Name.String(),
		Kind:       f.Kind.String(),
		Frontend:   t.To,
		SeenAs:     t.SeenAs.Addr(),
		State:      t.State,
		TTLSeconds: t.TTLSeconds,
	}

	flow.ClientPod = x.pods[t.Client.Addr()]
	switch {
	case t.Backend == t.To && x.except[f.service.Name]:
		flow.Reason = n.Name + " itself answers"
		return flow, true
	case t.Backend == t.To:
		flow.Reason = "not translated, because it began before the node had rules for the Service"
		return flow, true
	}

	flow.Backend = t.Backend
	scope := model.Outside
	if n.IsLocal(t.Client.Addr()) {
		scope = model.Inside
	}
	if b := x.backends[t.Backend.Addr()]; b != nil {
		flow.BackendPod, flow.BackendNode = b.Pod, b.NodeName
	}

	flow.Reason = x.reason(f, n, scope, t)
	flow.Connection = model.Connection{
		Service:          f.service.Name,
		Via:              f.Frontend,
		TranslatedClient: t.SeenAs,
		BackendKey:       model.BackendKey{Backend: t.Backend, Protocol: t.Protocol},
	}
	return flow, true
}

// SetEnding adds that minato has ended the connection, or when it will.
func (f *Flow) SetEnding(e model.ScheduledClose, now time.Time) {
	f.EndReason = e.Reason
	f.BackendPod = cmp.Or(e.Pod, f.BackendPod)
	if f.State == Ended {
		f.Reason = fmt.Sprintf("minato ended it %s ago %s", now.Sub(e.At).Round(time.Second), e.Reason.Description())
	} else {
		f.Reason += fmt.Sprintf("; minato ends it in %s %s", max(0, e.At.Sub(now)).Round(time.Second), e.Reason.Description())
	}
}

// reason says why the connection goes to its backend.
func (x *Index) reason(f frontend, n *model.Node, scope model.Scope, t ConntrackEntry) string {
	key := selection{f.service, f.Frontend, n.Name, scope}
	c := x.chosen[key]
	if c == nil {
		c = choose(f, n, scope)
		x.chosen[key] = c
	}

	state := "still open, but"
	if t.Closed {
		state = "closed, and"
	}

	switch why, left := c.left[t.Backend]; {
	case len(c.clients) > 0 && !model.PrefixesContain(c.clients, t.Client.Addr()):
		return state + " spec.loadBalancerSourceRanges now excludes the client"
	case c.backends[t.Backend] && t.DSR && scope == model.Outside:
		return c.reason + "; direct server return"
	case c.backends[t.Backend]:
		return c.reason
	case left:
		return state + " its backend is " + why.String()
	}
	return state + " its backend is no longer an endpoint"
}

func choose(f frontend, n *model.Node, scope model.Scope) *choice {
	sel := model.Select(f.service, f.Frontend, n, scope)
	c := &choice{
		backends: map[netip.AddrPort]bool{},
		left:     map[netip.AddrPort]model.ExclusionReason{},
		clients:  f.service.AllowedSourceRanges(f.Frontend, n),
	}

	for _, b := range sel.Backends {
		c.backends[b.Addr] = true
	}

	for _, l := range sel.Excluded {
		if l.Reason != model.Duplicate {
			c.left[l.Backend.Addr] = l.Reason
		}
	}

	parts := []string{fmt.Sprintf("%s, policy %s, 1 of %d", scope, sel.Policy, len(sel.Backends))}
	if f.service.SessionAffinity > 0 {
		parts = append(parts, "session affinity "+f.service.SessionAffinity.String())
	}
	if sel.Fallback {
		parts = append(parts, "no ready endpoints, so terminating ones are used")
	}

	c.reason = strings.Join(parts, "; ")
	return c
}
