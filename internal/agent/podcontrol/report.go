package podcontrol

import (
	"cmp"
	"fmt"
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

// notReadyProblemName labels the problem that a report lists when Process.CheckReady fails.
const notReadyProblemName = "not ready"

// buildReport collects the current state of the process for `minato status`.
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
	addProblem(notReadyProblemName, readyErr)

	// Rejected credentials are a problem; other rejected requests are only a warning.
	if p.APIErrors != nil {
		addProblem("no connection to the API", p.APIErrors.UnreachableErr())
		authErr := p.APIErrors.AuthErr()
		apiErr := p.APIErrors.Err()
		switch {
		case readyErr != nil: // the pod is already reported as not ready
		case authErr != nil:
			addProblem("API", fmt.Errorf("%w, so the pod serves its last state; a new pod gets new credentials", authErr))
		case apiErr != nil:
			r.Warnings = append(r.Warnings, report.ComponentError{Part: "API", Error: apiErr.Error()})
		}
	}

	if p.CheckNodeList != nil {
		if err := p.CheckNodeList(); err != nil {
			r.Warnings = append(r.Warnings, report.ComponentError{Part: "Nodes", Error: err.Error()})
		}
	}

	if p.Node == nil {
		return r
	}

	snapshot := p.Node.Snapshot()
	r.Leader = p.IsLeader.Load()
	r.HasController = p.UsesController
	r.Revision = snapshot.Revision
	r.NumServices = snapshot.ServiceCount()

	for _, c := range report.ComponentStatuses(p.Board, snapshot) {
		switch {
		case !r.Leader && isLeaderComponent(c.Component): // skip: left over from when this process was the leader
		case p.isBlockedByKubeProxy(c): // expected until kube-proxy is removed, so only a warning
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
	if r.Leader { // only the leader's work produces these warnings
		r.Warnings = append(r.Warnings, warnings...)
	}
	if p.HeartbeatStatus != nil {
		heartbeats := p.HeartbeatStatus()
		r.UsesObservers = heartbeats.UsesObservers
		r.SendsHeartbeats = !heartbeats.UsesObservers
		r.VerdictHold = report.VerdictHold{Reason: string(heartbeats.Hold)}
		r.UnreachableAgents = heartbeats.Unreachable
		r.SetLiveness(snapshot.Liveness)
		r.Warnings = append(r.Warnings, linkDownWarnings(snapshot, p.Node.Name())...)
	}

	r.Addresses = p.announcedAddresses()
	r.Sessions = p.Board.BGPSessions()
	// The leader also reports on the addresses and pools of the whole cluster.
	if r.Leader && r.Serves(report.ComponentLoadBalancer) {
		plan := announce.New(snapshot)
		r.Addresses = report.MergePlannedAddresses(r.Addresses, plan)
		r.Allocation = report.CountAllocation(snapshot, plan)
	}
	return r
}

// linkDownWarnings returns a warning for each pool range that node cannot announce because an interface is down.
func linkDownWarnings(s *model.Snapshot, node string) (warnings []report.ComponentError) {
	if s.LoadBalancing == nil {
		return nil
	}

	peer, _ := s.Liveness.Peer(node)
	for _, pool := range s.LoadBalancing.Pools {
		for _, r := range pool.Ranges {
			if link := peer.Interfaces.DownInterface(r.First, nil); link != "" {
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

// isBlockedByKubeProxy reports whether a component fails only because kube-proxy still holds the health check node
// ports. That is expected between installation and cutover, and kube-proxy answers the checks meanwhile.
func (p *Process) isBlockedByKubeProxy(c report.ComponentStatus) bool {
	if c.Component != "health" || !strings.Contains(c.Error, syscall.EADDRINUSE.Error()) {
		return false
	}
	places, _ := kubeproxy.FindLeftovers(p.Node.Netns()) // on an error, assume that kube-proxy is not the cause
	return len(places) > 0
}

func isLeaderComponent(component string) bool {
	return component == statuswriter.AddressComponent || component == statuswriter.IngressComponent ||
		component == statuswriter.MigratedServiceComponent
}

// announcedAddresses lists the load balancer addresses that this node was elected to announce on the LAN.
func (p *Process) announcedAddresses() (rows []report.Address) {
	for _, a := range p.Node.AnnouncedAddrs() {
		rows = append(rows, report.Address{
			Address:         a.Addr,
			Services:        model.Strings(a.Services),
			Node:            p.Node.Name(),
			MustBeAnnounced: true,
			Announced:       a.Problem == "",
			Reason:          cmp.Or(a.Problem, a.Warning),
		})
	}
	return rows
}
