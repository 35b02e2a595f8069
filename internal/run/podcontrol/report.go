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
	r.Addresses = p.addresses(s, r.Leader && r.Does(report.LoadBalancer))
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

// addresses lists those for which the node is chosen, and with all also the others.
func (p *Process) addresses(s *model.Snapshot, all bool) (rows []report.Address) {
	own := map[netip.Addr]bool{}
	for _, a := range p.Node.Announced() {
		own[a.Addr] = true
		rows = append(rows, report.Address{Address: a.Addr, Services: names(a.Services), Node: p.Node.Name(),
			Announced: a.Problem == "", Reason: cmp.Or(a.Problem, a.Warning)})
	}
	if !all {
		return rows
	}
	for _, a := range announce.New(s).Announcements() {
		if !own[a.Addr] {
			rows = append(rows, report.Address{Address: a.Addr, Services: names(a.Services), Node: a.Node, Reason: why(a)})
		}
	}
	return rows
}

// why says why no node is chosen for an address; it is empty if one is.
func why(a *announce.Announcement) string {
	switch {
	case a.Node != "":
		return ""
	case a.Why != 0:
		return a.Why.String()
	}
	const named = 3
	var reasons []string
	left := a.LeftOut()
	for _, l := range left[:min(len(left), named)] {
		reasons = append(reasons, l.Node+": "+l.Reason.String())
	}
	if len(left) > named {
		reasons = append(reasons, fmt.Sprintf("`minato show announcements` has %d more", len(left)-named))
	}
	return strings.Join(reasons, "; ")
}

func names(services []model.ServiceName) (all []string) {
	for _, s := range services {
		all = append(all, s.String())
	}
	return all
}
