package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// Routing lists the nodes to which routers may send a connection, because they advertise its address by BGP.
type Routing struct {
	Entries []Entry    `json:"entries"`
	NotBy   []NotEntry `json:"notBy,omitempty"`
	// OnLAN says that the explanation follows the node that also announces the address on the LAN.
	OnLAN bool `json:"onLAN,omitempty"`
}

// Entry is a node that advertises an address.
type Entry struct {
	Node     string    `json:"node"`
	Sessions []Session `json:"sessions"`
	Draining bool      `json:"draining,omitempty"` // it will soon withdraw the route
}

// NotEntry is a node that does not advertise an address.
type NotEntry struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

// Session is the BGP session between a node and a peer.
type Session struct {
	Node    string       `json:"-"`
	Peer    string       `json:"peer"`
	Address string       `json:"address"`
	State   SessionState `json:"state"`
	Reason  string       `json:"reason,omitempty"`
}

// SessionState says whether a Session is established.
type SessionState string

// The states of a Session.
const (
	SessionUp      SessionState = "up"
	SessionDown    SessionState = "down"
	SessionUnknown SessionState = "unknown"
)

func (e Entry) has(state SessionState) bool {
	return slices.ContainsFunc(e.Sessions, func(s Session) bool { return s.State == state })
}

// usable returns the entries that have a session that is not known to be down. r may be nil.
func (r *Routing) usable() []Entry {
	if r == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Entries), func(e Entry) bool {
		return !e.has(SessionUp) && !e.has(SessionUnknown)
	})
}

// SeveralEntries reports whether a router may send the connection to another node than r.Node.
func (r *Result) SeveralEntries() bool {
	return slices.ContainsFunc(r.BGP.usable(), func(e Entry) bool { return e.Node != r.Node })
}

// DependsOnEntry reports whether the connection gets other backends if the router chooses another node than r.Node.
func (r *Result) DependsOnEntry() bool { return r.Policy == model.Local.String() && r.SeveralEntries() }

// routing joins the plan of an address with the sessions. It returns nil unless the address is advertised by BGP.
func (w *World) routing(a *announce.Announcement) *Routing {
	if a == nil || !a.Routed() {
		return nil
	}
	entries, leftOut := a.Entries()
	r := &Routing{Entries: []Entry{}}
	for _, l := range leftOut {
		r.NotBy = append(r.NotBy, NotEntry{l.Node, l.Reason.String()})
	}
	known := w.sessionsOf(entries)
	for _, e := range entries {
		entry := Entry{Node: e.Node, Draining: e.Draining}
		for _, p := range w.Snapshot.LoadBalancing.Peers {
			if slices.Contains(e.Peers, p.Name) {
				s := known[[2]string{e.Node, p.Name}]
				entry.Sessions = append(entry.Sessions,
					Session{e.Node, p.Name, p.Session.Remote(), cmp.Or(s.State, SessionUnknown), s.Reason})
			}
		}
		r.Entries = append(r.Entries, entry)
	}
	return r
}

// sessionsOf returns the known sessions by node and peer.
func (w *World) sessionsOf(entries []announce.Entry) map[[2]string]Session {
	if w.Sessions == nil {
		return nil
	}
	var nodes []string
	for _, e := range entries {
		nodes = append(nodes, e.Node)
	}
	known := map[[2]string]Session{}
	for _, s := range w.Sessions(nodes) {
		known[[2]string{s.Node, s.Peer}] = s
	}
	return known
}

// unadvertised says why no router has a route for an address. why is empty if one may have it.
func (w *World) unadvertised(s *model.Service, a netip.Addr, r *Routing) (why string, advice []string) {
	l := w.Snapshot.LoadBalancing
	switch {
	case len(r.usable()) > 0, l.Elsewhere != "", w.NodesUnread:
		return "", nil
	case len(r.Entries) > 0:
		first := r.Entries[0].Sessions[0]
		return fmt.Sprintf("no router gets a route for %s, because all BGP sessions for it are down; %s with %s", a,
				first.Node, strings.TrimSuffix(first.Peer+": "+first.Reason, ": ")),
			[]string{"compare the BGPPeer with the router's configuration; `minato status` shows all sessions"}
	case len(l.Peers) == 0:
		return fmt.Sprintf("no node advertises %s by BGP, because there is no valid BGPPeer", a),
			orBGPNotes(l, "create a BGPPeer for the router, in the namespace of the pool")
	}
	var reasons []string
	for _, n := range r.NotBy[:min(len(r.NotBy), maxAddrs)] {
		reasons = append(reasons, n.Node+": "+n.Reason)
	}
	advice = []string{"check the nodeSelectors of the BGPAdvertisement and the BGPPeers, and the advertisement's peers"}
	if !slices.ContainsFunc(l.Peers, func(p model.BGPPeer) bool { return p.Session.Carries(a.Is6()) }) {
		advice = []string{"add a BGPPeer with an address of this IP family, or set dualStackAddressFamily in one"}
	}
	advice = append(advice, orBGPNotes(l)...)
	if s.ExternalTrafficPolicy == model.Local {
		advice = append(advice, "set externalTrafficPolicy: Cluster, so that nodes without an endpoint advertise it too")
	}
	return fmt.Sprintf("no node advertises %s by BGP: %s", a, cmp.Or(strings.Join(reasons, "; "), "there is no node")),
		advice
}

// orBGPNotes returns what is wrong with the first few objects for BGP, or else other advice.
func orBGPNotes(l *model.LoadBalancing, other ...string) []string {
	if notes := l.BGPNotes(); len(notes) > 0 {
		return notes[:min(len(notes), maxAddrs)]
	}
	return other
}

// reachesLAN reports whether a node announces an address that also has routes, and machines on the LAN ask for it.
func (w *World) reachesLAN(s *model.Service, a *announce.Announcement) bool {
	if networks := w.Snapshot.LoadBalancing.Networks; a.Node == "" || networks != nil && !model.Within(networks, a.Addr) {
		return false
	}
	why, _, _ := w.unreachable(s, a)
	return why == ""
}

// routed returns the node at which a connection arrives for an address with routes. It returns nil and true if the
// explanation has ended, and nil and false if that node is not known.
func (t *trace) routed(s *model.Service, f model.Frontend, a *announce.Announcement) (n *model.Node, known bool) {
	r := t.r.BGP
	why, advice := t.unadvertised(s, a.Addr, r)
	t.r.Advice = append(t.r.Advice, advice...)
	usable := r.usable()
	if r.OnLAN = t.reachesLAN(s, a) || a.Node != "" && len(usable) == 0; r.OnLAN {
		if n = t.announcer(s, f, a); why != "" {
			t.r.Doubt = cmp.Or(t.r.Doubt, "only clients on the nodes' LAN get there: "+why)
		}
		return n, true
	}
	if a.Layer2() {
		cause, _, _ := t.unreachable(s, a)
		t.r.notef("an L2Advertisement selects the address too, but %s",
			cmp.Or(cause, a.Addr.String()+" is outside the nodes' network"))
	}
	switch {
	case why != "":
		t.r.end(Dropped, "%s", why)
		if len(r.Entries) > 0 && slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, restartsGracefully) {
			t.r.uncheckedf("whether a router still keeps the routes, as it does for a while with graceful restart")
		}
		return nil, true
	case len(usable) == 0:
		t.r.BGP = nil
		t.r.uncheckedf("which nodes advertise %s by BGP", a.Addr)
		return nil, false
	}
	e := slices.MinFunc(usable, func(x, y Entry) int { return t.entryRank(x) - t.entryRank(y) })
	t.wayToRouter(a.Addr, e)
	return t.Snapshot.NodeNamed(e.Node), true
}

func restartsGracefully(p model.BGPPeer) bool { return p.Session.GracefulRestart }

// entryRank is lowest for the entries to which a router most likely sends connections.
func (w *World) entryRank(e Entry) (rank int) {
	for _, worse := range []bool{!e.has(SessionUp), !w.Snapshot.NodeNamed(e.Node).Ready, e.Draining} {
		if rank *= 2; worse {
			rank++
		}
	}
	return rank
}

// wayToRouter says what is not known about the way from the client to an entry node.
func (t *trace) wayToRouter(a netip.Addr, e Entry) {
	if !e.has(SessionUp) {
		t.r.uncheckedf("whether the BGP sessions are up")
	}
	t.r.uncheckedf("whether the router accepts the route for %s, and the client's packets pass that router", a)
	if t.routesKnown(t.from.Origin) {
		hop := t.Gateway(a)
		isHop := func(p model.BGPPeer) bool { return p.Session.Addr == hop }
		if !hop.IsValid() || !slices.ContainsFunc(t.Snapshot.LoadBalancing.Peers, isHop) {
			t.r.Doubt = fmt.Sprintf("this machine has no route to %s through a node or a BGP peer", a)
			t.r.advise("connect from a machine behind the router, or route %s to the router", a)
		}
	}
	if t.Foreign && !t.LocalDNS && !t.Snapshot.AgentsKnown() && t.Snapshot.NodeNamed(e.Node).NoLoadBalancers {
		t.r.Doubt = fmt.Sprintf("all nodes have the %s, so MetalLB does not advertise %s", announce.Excluded, a)
		t.r.advise("remove the label from a node, or start MetalLB's speaker with --ignore-exclude-lb")
	}
}

// routedBalancer checks an address with routes. It is broken only if neither BGP nor the LAN leads to it.
func (c *checker) routedBalancer(s *model.Service, a *announce.Announcement) {
	why, advice := c.unadvertised(s, a.Addr, c.routing(a))
	if why != "" {
		c.found(model.AddressUnreachable, severityOf(!c.reachesLAN(s, a)), "Service", s.Name, "spec.type", why, advice...)
	}
	if !a.Layer2() {
		return
	}
	if why, advice, certain := c.unreachable(s, a); certain {
		c.found(model.AddressUnreachable, Doubtful, "Service", s.Name, "spec.type", why, advice...)
	}
}

// routing prints the entry nodes with their peers, and the reasons of the other nodes.
func (p printer) routing(r *Result) {
	if r.BGP == nil {
		return
	}
	var lines, others []string
	switch n := len(r.BGP.usable()); {
	case r.BGP.OnLAN && n > 0:
		lines = []string{"clients on the LAN get to " + r.Node + ", as shown below; for others, the router chooses among:"}
	case n > 1:
		lines = []string{fmt.Sprintf("the router chooses among %d nodes; the lines below are for %s", n, r.Node)}
	}
	for _, e := range r.BGP.Entries {
		lines = append(lines, e.String())
	}
	for _, n := range r.BGP.NotBy {
		others = append(others, n.Node+": "+n.Reason)
	}
	p.lines("bgp", shortened(lines))
	p.lines("no route", shortened(others))
}

func shortened(lines []string) []string {
	if more := len(lines) - maxLines; more > 1 {
		return append(lines[:maxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	return lines
}

func (e Entry) String() string {
	var peers []string
	for _, s := range e.Sessions {
		text := s.Peer + " (" + s.Address
		if s.State != SessionUnknown {
			text += strings.TrimSuffix(", session "+string(s.State)+": "+s.Reason, ": ")
		}
		peers = append(peers, text+")")
	}
	text := e.Node + " to " + strings.Join(peers, ", ")
	if e.Draining {
		text += "; it will soon withdraw the route"
	}
	return text
}
