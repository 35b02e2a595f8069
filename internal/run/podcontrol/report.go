package podcontrol

import (
	"cmp"
	"fmt"
	"slices"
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

// notReady is the part that has the error of Process.Ready.
const notReady = "not ready"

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
	add(notReady, unready)
	if p.Refusals != nil {
		add("no connection to the API", p.Refusals.Unreachable())
		switch rejected, refusal := p.Refusals.Rejected(), p.Refusals.Err(); {
		case unready != nil: // a fault already
		case rejected != nil:
			add("API", fmt.Errorf("%w, so the pod serves its last state; a new pod gets new credentials", rejected))
		case refusal != nil:
			r.Warnings = append(r.Warnings, report.Problem{Part: "API", Error: refusal.Error()})
		}
	}
	if p.Node == nil {
		return r
	}
	s := p.Node.Snapshot()
	r.Leader, r.Controlled, r.Revision, r.Services = p.Leading.Load(), p.Controlled, s.Revision, s.Len()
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
		r.Warnings = append(r.Warnings, unpluggedPools(s, p.Node.Name())...)
	}
	r.Addresses, r.Sessions = p.addresses(), p.Board.Sessions()
	if r.Leader && r.Does(report.LoadBalancer) {
		plan := announce.New(s)
		r.Addresses, r.Allocation = report.WithPlan(r.Addresses, plan), report.AllocationOf(s, plan)
	}
	return r
}

// unpluggedPools names the links whose loss has moved the addresses of a pool away from a node.
func unpluggedPools(s *model.Snapshot, node string) (all []report.Problem) {
	i := slices.IndexFunc(s.Peers, func(p model.Peer) bool { return p.NodeName == node })
	if i < 0 || s.LoadBalancing == nil {
		return nil
	}
	for _, pool := range s.LoadBalancing.Pools {
		for _, r := range pool.Ranges {
			if link := s.Peers[i].Links.Unplugged(r.First, nil); link != "" {
				all = append(all, report.Problem{Node: node, Part: "link " + link,
					Error: fmt.Sprintf("no carrier, so the node cannot announce %s of pool %q", r, pool.Name)})
			}
		}
	}
	return all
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
			Needed: true, Announced: a.Problem == "", Reason: cmp.Or(a.Problem, a.Warning)})
	}
	return rows
}
