package podcontrol

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"minato/internal/dataplane/kubeproxy"
	"minato/internal/inspect/report"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/sys/version"
)

// report reads the state of the process.
func (p *Process) report() report.Pod {
	r := report.Pod{Version: version.Release, Time: time.Now(), Jobs: p.Jobs, Serving: p.Node != nil, Standby: p.Standby}
	add := func(part string, err error) {
		if err != nil {
			r.Problems = append(r.Problems, report.Problem{Part: part, Error: err.Error()})
		}
	}
	var unready error
	if p.Ready != nil {
		unready = p.Ready()
	}
	add("not ready", unready)
	if p.Refusals != nil {
		add("no connection to the API", p.Refusals.Unreachable())
		if refusal := p.Refusals.Err(); unready == nil && refusal != nil {
			r.Warnings = append(r.Warnings, report.Problem{Part: "API", Error: refusal.Error()})
		}
	}
	if p.Node == nil {
		return r
	}
	s := p.Node.Snapshot()
	r.Leader, r.Revision, r.Services = p.Leading.Load(), s.Revision, s.Len()
	for _, c := range report.Components(p.Board, s) {
		switch {
		case !r.Leader && isLeaderWork(c.Component): // a former leader keeps its last entries
		case p.waitsForKubeProxy(c):
			r.Warnings = append(r.Warnings, report.Problem{Node: c.Node, Part: c.Component,
				Error: "a port for the health checks of a load balancer is in use, probably by kube-proxy"})
		default:
			r.Components = append(r.Components, c)
		}
	}
	for _, problem := range p.Node.Problems() {
		r.Problems = append(r.Problems, report.Problem{Node: p.Node.Name(), Part: problem.Part, Error: problem.Text})
	}
	problems, warnings := report.Findings(p.Board, s)
	r.Problems = append(r.Problems, problems...)
	if r.Leader { // only its work has findings
		r.Warnings = append(r.Warnings, warnings...)
	}
	if p.Heartbeats != nil && p.Heartbeats() {
		r.SendsHeartbeats, r.Heartbeats = true, report.Heartbeats(s.Peers)
	}
	r.Addresses, r.Sessions = p.addresses(), p.Board.Sessions()
	if r.Leader && r.Does(report.LoadBalancer) {
		r.Addresses = withPlan(r.Addresses, announce.New(s))
	}
	return r
}

// waitsForKubeProxy reports whether a component fails as expected between the installation and the switch: kube-proxy
// has the health check node ports then, and answers there.
func (p *Process) waitsForKubeProxy(c report.Component) bool {
	if c.Component != "health" || !strings.Contains(c.Error, syscall.EADDRINUSE.Error()) {
		return false
	}
	places, _ := kubeproxy.Leftovers(p.Node.Netns()) // without an answer, the error stays one
	return len(places) > 0
}

func isLeaderWork(component string) bool {
	return component == statuswriter.Component || component == statuswriter.IngressComponent ||
		component == statuswriter.MovedComponent
}

// addresses lists those for which the node is chosen on the LAN.
func (p *Process) addresses() (rows []report.Address) {
	for _, a := range p.Node.Announced() {
		rows = append(rows, report.Address{Address: a.Addr, Services: model.Strings(a.Services), Node: p.Node.Name(),
			Announced: a.Problem == "", Reason: cmp.Or(a.Problem, a.Warning)})
	}
	return rows
}

// withPlan adds all other addresses to the node's own, and the nodes that advertise each one by BGP.
func withPlan(rows []report.Address, plan *announce.Plan) []report.Address {
	own := map[netip.Addr]bool{}
	for i, row := range rows {
		own[row.Address], rows[i].BGP = true, routing(plan.Of(row.Address))
	}
	for _, a := range plan.Announcements() {
		if own[a.Addr] {
			continue
		}
		row := report.Address{Address: a.Addr, Services: model.Strings(a.Services), Node: a.Node, BGP: routing(a)}
		switch {
		case a.Why != 0:
			row.Reason = a.Why.String()
		case !a.Layer2(): // for older clients, which do not read row.BGP
			row.Announced, row.Reason = row.BGP.Reason == "", row.BGP.Reason
		case a.Node == "":
			row.Reason = whyNone(a.LeftOut())
		}
		rows = append(rows, row)
	}
	return rows
}

// listedEntries is the most nodes that a report names for one address.
const listedEntries = 6

// routing returns nil unless an address is advertised by BGP. a may be nil.
func routing(a *announce.Announcement) *report.Routing {
	if a == nil || !a.Routed() {
		return nil
	}
	entries, leftOut := a.Entries()
	r := &report.Routing{Only: !a.Layer2(), More: max(0, len(entries)-listedEntries)}
	for _, e := range entries[:len(entries)-r.More] {
		r.Entries = append(r.Entries, report.Entry{Node: e.Node, Peers: e.Peers})
	}
	if len(entries) == 0 {
		r.Reason = whyNone(leftOut)
	}
	return r
}

// whyNone gives the reasons of the first nodes that do not announce an address.
func whyNone(left []announce.LeftOut) string {
	const named = 3
	var reasons []string
	for _, l := range left[:min(len(left), named)] {
		reasons = append(reasons, l.String())
	}
	if len(left) > named {
		reasons = append(reasons, fmt.Sprintf("`minato show announcements` has %d more", len(left)-named))
	}
	return strings.Join(reasons, "; ")
}
