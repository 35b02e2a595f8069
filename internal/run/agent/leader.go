package agent

import (
	"context"

	"minato/internal/model"
	"minato/internal/run/allocator"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/gateway"
	"minato/internal/statuswriter/leader"
)

// startLeader takes part in elections, if the components have work that only one agent of the cluster may do.
func (a *agent) startLeader() {
	if c := a.Components; a.ControllerDir == "" && (c.DNS || c.LoadBalancer || c.Ingress) {
		election := leader.Election{
			Client:         a.api.Client,
			Lease:          allocator.LeaseName(),
			Identity:       a.NodeName,
			CandidateCount: a.candidateCount,
		}
		a.Run("leader election", func(ctx context.Context) error { return election.Run(ctx, a.runAsLeader) })
	}
}

// candidateCount is the number of agents that stand for election, or 0 if this one does not. An agent that has not read the
// cluster could do no work, and does not know how large the cluster is.
func (a *agent) candidateCount() int {
	s := a.builder.Current()
	if !s.Complete || !s.IsLeaderCandidate(a.NodeName) {
		return 0
	}
	if s.AgentsKnown() {
		return 1 // so few that their number does not matter
	}
	return countNodes(s)
}

func countNodes(s *model.Snapshot) (n int) {
	for range s.Nodes() {
		n++
	}
	return n
}

// acquireBGPReset lets the agents reset their BGP sessions one after the other.
func (a *agent) acquireBGPReset(ctx context.Context) (done func()) {
	nodes := countNodes(a.builder.Current())
	done, err := leader.Election{
		Client:         a.api.Client,
		Identity:       a.NodeName,
		CandidateCount: func() int { return max(nodes, 1) },
		Lease:          model.ObjectName{Namespace: a.AgentNamespace, Name: "minato-bgp"},
	}.AcquireLock(ctx)
	if err != nil && ctx.Err() == nil {
		a.Log.Warn("cannot read the Lease minato-bgp, so all nodes reset their BGP sessions at once; install the "+
			"manifests of this release", "error", err)
	}
	return done
}

// runAsLeader does the work for the whole cluster until ctx ends.
func (a *agent) runAsLeader(ctx context.Context) {
	a.Log.Info("this agent is the leader")
	a.isLeader.Store(true)
	defer a.isLeader.Store(false)

	alloc := allocator.Allocator{API: a.api, Builder: a.builder, HeartbeatSource: a.heartbeatSource, NodeName: a.NodeName}
	if a.Components.LoadBalancer {
		alloc.Pools = &a.LoadBalancerDefaults
	}

	writers := alloc.Writers()
	if a.Components.Ingress {
		writers = append(writers,
			statuswriter.NewIngressWriter(statuswriter.IngressConfig{API: a.api, ProxyPlan: a.services.RoutePlan}).Run)
	}
	if a.Components.Ingress && a.EnableGatewayAPI {
		writers = append(writers, a.writeGateways)
	}
	if a.Components.DNS {
		writers = append(writers, statuswriter.DNSConfigWriter{API: a.api, Check: a.dns.ValidateCorefile}.Run,
			statuswriter.DNSOutageWriter{API: a.api, Port: a.DNS.Port}.Run)
	}
	a.api.RunWriters(ctx, writers...)
}

func (a *agent) writeGateways(ctx context.Context) error {
	return gateway.New(gateway.Config{
		API:                 a.api,
		GatewayClass:        model.DefaultGatewayClass,
		Changed:             a.targetPortsChanged,
		ProxyService:        model.ServiceName{Namespace: a.AgentNamespace, Name: statuswriter.ProxyService.Name},
		HasServiceProxy:     func(*model.Snapshot) bool { return a.Components.Proxy },
		ListensOnTargetPort: func(_ string, port uint16) (bool, bool) { return a.services.ServesTargetPort(port) },
	}).Run(ctx)
}
