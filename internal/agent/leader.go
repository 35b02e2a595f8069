package agent

import (
	"context"

	"minato/internal/agent/allocator"
	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/gateway"
	"minato/internal/statuswriter/leader"
)

// startLeaderElection joins the election of the agent that does the cluster-wide work. It does nothing if the
// controller pod does that work, or if only the proxy is enabled.
func (a *agent) startLeaderElection() {
	hasLeaderWork := a.Components.DNS || a.Components.LoadBalancer || a.Components.Ingress
	if a.ControllerSecretDir != "" || !hasLeaderWork {
		return
	}

	election := leader.Election{
		Client:         a.api.Client,
		Lease:          allocator.LeaseName(),
		Identity:       a.NodeName,
		CandidateCount: a.leaderCandidateCount,
	}
	a.Run("leader election", func(ctx context.Context) error { return election.Run(ctx, a.runAsLeader) })
}

// leaderCandidateCount estimates the number of candidates in the leader election, or returns 0 if this agent is not
// one. An agent that has not synced is no candidate: it could do no work, and does not know the cluster's size.
func (a *agent) leaderCandidateCount() int {
	s := a.snapshotBuilder.Current()
	if !s.Complete || !s.IsLeaderCandidate(a.NodeName) {
		return 0
	}
	if s.AgentsKnown() {
		return 1 // knowing the live agents, the snapshot picks only a few candidates, so a rough count is enough
	}
	return countNodes(s)
}

func countNodes(s *model.Snapshot) (n int) {
	for range s.Nodes() {
		n++
	}
	return n
}

// acquireBGPResetLock takes a cluster-wide lock, so that agents reset their BGP sessions one at a time. The returned
// function releases the lock.
func (a *agent) acquireBGPResetLock(ctx context.Context) (done func()) {
	nodes := countNodes(a.snapshotBuilder.Current())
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

// runAsLeader runs the cluster-wide status writers until ctx is done.
func (a *agent) runAsLeader(ctx context.Context) {
	a.Log.Info("this agent is the leader")
	a.isLeader.Store(true)
	defer a.isLeader.Store(false)

	alloc := allocator.Allocator{
		API:             a.api,
		Builder:         a.snapshotBuilder,
		HeartbeatSource: a.heartbeatSource,
		NodeName:        a.NodeName,
	}
	if a.Components.LoadBalancer {
		alloc.Pools = &a.LoadBalancerDefaults
	}

	writers := alloc.Writers()
	if a.Components.Ingress {
		writers = append(writers,
			statuswriter.NewIngressWriter(statuswriter.IngressConfig{API: a.api, ProxyPlan: a.serviceLayer.RoutePlan}).Run)
	}
	if a.Components.Ingress && a.EnableGatewayAPI {
		writers = append(writers, a.runGatewayStatusWriter)
	}
	if a.Components.DNS {
		writers = append(writers, statuswriter.DNSConfigWriter{API: a.api, Check: a.dns.ValidateCorefile}.Run,
			statuswriter.DNSOutageWriter{API: a.api, Port: a.DNS.Port}.Run)
	}
	a.api.RunWriters(ctx, writers...)
}

func (a *agent) runGatewayStatusWriter(ctx context.Context) error {
	return gateway.New(gateway.Config{
		API:                 a.api,
		GatewayClass:        model.DefaultGatewayClass,
		Changed:             a.targetPortsChanged,
		ProxyService:        model.ServiceName{Namespace: a.AgentNamespace, Name: statuswriter.ProxyService.Name},
		HasServiceProxy:     func(*model.Snapshot) bool { return a.Components.Proxy },
		ListensOnTargetPort: func(_ string, port uint16) (bool, bool) { return a.serviceLayer.ServesTargetPort(port) },
	}).Run(ctx)
}
