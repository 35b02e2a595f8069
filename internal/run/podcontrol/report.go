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

// partNotReady is the part that has the error of Process.CheckReady.
const partNotReady = "not ready"

// buildReport reads the state of the process.
func (p *Process) buildReport() report.Pod {
	r := report.Pod{
		Version:           version.Release,
		Time:              time.Now(),
		EnabledComponents: p.Components,
		Serving:           p.Node != nil,
		Standby:           p.Standby,
	}

	addProblem := func(part string, err error) {
		if err != nil {
			r.Problems = append(r.Problems, report.ComponentError{Part: part, Error: err.Error()})
		}
	}

	var readyErr error
	if p.CheckReady != nil {
		readyErr = p.CheckReady()
	}

	addProblem(partNotReady, readyErr)
	if p.APIDenials != nil {
		addProblem("no connection to the API", p.APIDenials.UnreachableErr())
		authErr := p.APIDenials.AuthErr()
		apiErr := p.APIDenials.Err()
		switch {
		case readyErr != nil: // a fault already
		case authErr != nil:
			addProblem("API", fmt.Errorf("%w, so the pod serves its last state; a new pod gets new credentials", authErr))
		case apiErr != nil:
			r.Warnings = append(r.Warnings, report.ComponentError{Part: "API", Error: apiErr.Error()})
		}
	}

	if p.Node == nil {
		return r
	}

	snapshot := p.Node.Snapshot()
	r.Leader, r.HasController, r.Revision, r.Services = p.IsLeader.Load(), p.UsesController, snapshot.Revision, snapshot.ServiceCount()
	for _, c := range report.ComponentStatuses(p.Board, snapshot) {
		switch {
		case !r.Leader && isLeaderComponent(c.Component): // a former leader keeps its last entries
		case p.waitsForKubeProxy(c):
			r.Warnings = append(r.Warnings, report.ComponentError{
				Node:  c.Node,
				Part:  c.Component,
				Error: "a port for the health checks of a load balancer is in use, probably by kube-proxy",
			})
		default:
			r.Components = append(r.Components, c)
		}
	}

	r.Problems = append(r.Problems, p.Node.Problems()...)

	problems, warnings := report.Findings(p.Board, snapshot)
	r.Problems = append(r.Problems, problems...)
	if r.Leader { // only its work has findings
		r.Warnings = append(r.Warnings, warnings...)
	}
	if p.SendsHeartbeats != nil && p.SendsHeartbeats() {
		r.SendsHeartbeats, r.Heartbeats = true, report.HeartbeatsFromPeers(snapshot.Peers)
		r.Warnings = append(r.Warnings, linkDownWarnings(snapshot, p.Node.Name())...)
	}

	r.Addresses, r.Sessions = p.announcedAddresses(), p.Board.BGPSessions()
	if r.Leader && r.Serves(report.ComponentLoadBalancer) {
		plan := announce.New(snapshot)
		r.Addresses, r.Allocation = report.MergePlannedAddresses(r.Addresses, plan), report.CountAllocation(snapshot, plan)
	}
	return r
}

// linkDownWarnings names the links whose loss has moved the addresses of a pool away from a node.
func linkDownWarnings(s *model.Snapshot, node string) (warnings []report.ComponentError) {
	i := slices.IndexFunc(s.Peers, func(p model.Peer) bool { return p.NodeName == node })
	if i < 0 || s.LoadBalancing == nil {
		return nil
	}

	for _, pool := range s.LoadBalancing.Pools {
		for _, r := range pool.Ranges {
			if link := s.Peers[i].Interfaces.DownInterface(r.First, nil); link != "" {
				warnings = append(warnings, report.ComponentError{
					Node:  node,
					Part:  "link " + link,
					Error: fmt.Sprintf("no carrier, so the node cannot announce %s of pool %q", r, pool.Name),
				})
			}
		}
	}
	return warnings
}

// waitsForKubeProxy reports whether a component fails as expected between the installation and the switch: kube-proxy
// has the health check node ports then, and answers there.
func (p *Process) waitsForKubeProxy(c report.ComponentStatus) bool {
	if c.Component != "health" || !strings.Contains(c.Error, syscall.EADDRINUSE.Error()) {
		return false
	}
	places, _ := kubeproxy.FindLeftovers(p.Node.Netns()) // without an answer, the error stays one
	return len(places) > 0
}

func isLeaderComponent(component string) bool {
	return component == statuswriter.AddressComponent || component == statuswriter.IngressComponent ||
		component == statuswriter.MigratedServiceComponent
}

// announcedAddresses lists those for which the node is chosen on the LAN.
func (p *Process) announcedAddresses() (rows []report.Address) {
	for _, a := range p.Node.AnnouncedAddrs() {
		rows = append(rows, report.Address{
			Address:   a.Addr,
			Services:  model.Strings(a.Services),
			Node:      p.Node.Name(),
			Needed:    true,
			Announced: a.Problem == "",
			Reason:    cmp.Or(a.Problem, a.Warning),
		})
	}
	return rows
}
