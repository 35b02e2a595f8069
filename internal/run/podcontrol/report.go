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

// notReady is the part that has the error of Process.CheckReady.
const notReady = "not ready"

// report reads the state of the process.
func (p *Process) report() report.Pod {
	r := report.Pod{
		Version:           version.Release,
		Time:              time.Now(),
		EnabledComponents: p.Components,
		Serving:           p.Node != nil,
		Standby:           p.Standby,
	}

	add := func(part string, err error) {
		if err != nil {
			r.Problems = append(r.Problems, report.ComponentError{Part: part, Error: err.Error()})
		}
	}

	var unready error
	if p.CheckReady != nil {
		unready = p.CheckReady()
	}

	add(notReady, unready)
	if p.APIDenials != nil {
		add("no connection to the API", p.APIDenials.UnreachableErr())
		rejected := p.APIDenials.AuthErr()
		refusal := p.APIDenials.Err()
		switch {
		case unready != nil: // a fault already
		case rejected != nil:
			add("API", fmt.Errorf("%w, so the pod serves its last state; a new pod gets new credentials", rejected))
		case refusal != nil:
			r.Warnings = append(r.Warnings, report.ComponentError{Part: "API", Error: refusal.Error()})
		}
	}

	if p.Node == nil {
		return r
	}

	s := p.Node.Snapshot()
	r.Leader, r.HasController, r.Revision, r.Services = p.IsLeader.Load(), p.UsesController, s.Revision, s.ServiceCount()
	for _, c := range report.ComponentStatuses(p.Board, s) {
		switch {
		case !r.Leader && isLeaderWork(c.Component): // a former leader keeps its last entries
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

	problems, warnings := report.Findings(p.Board, s)
	r.Problems = append(r.Problems, problems...)
	if r.Leader { // only its work has findings
		r.Warnings = append(r.Warnings, warnings...)
	}
	if p.SendsHeartbeats != nil && p.SendsHeartbeats() {
		r.SendsHeartbeats, r.Heartbeats = true, report.HeartbeatsFromPeers(s.Peers)
		r.Warnings = append(r.Warnings, unpluggedPools(s, p.Node.Name())...)
	}

	r.Addresses, r.Sessions = p.addresses(), p.Board.BGPSessions()
	if r.Leader && r.Serves(report.ComponentLoadBalancer) {
		plan := announce.New(s)
		r.Addresses, r.Allocation = report.MergePlannedAddresses(r.Addresses, plan), report.CountAllocation(s, plan)
	}
	return r
}

// unpluggedPools names the links whose loss has moved the addresses of a pool away from a node.
func unpluggedPools(s *model.Snapshot, node string) (all []report.ComponentError) {
	i := slices.IndexFunc(s.Peers, func(p model.Peer) bool { return p.NodeName == node })
	if i < 0 || s.LoadBalancing == nil {
		return nil
	}

	for _, pool := range s.LoadBalancing.Pools {
		for _, r := range pool.Ranges {
			if link := s.Peers[i].Interfaces.DownInterface(r.First, nil); link != "" {
				all = append(all, report.ComponentError{
					Node:  node,
					Part:  "link " + link,
					Error: fmt.Sprintf("no carrier, so the node cannot announce %s of pool %q", r, pool.Name),
				})
			}
		}
	}
	return all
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

func isLeaderWork(component string) bool {
	return component == statuswriter.AddressComponent || component == statuswriter.IngressComponent ||
		component == statuswriter.MigratedServiceComponent
}

// addresses lists those for which the node is chosen on the LAN.
func (p *Process) addresses() (rows []report.Address) {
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
