package workload

import (
	"context"

	"minato/internal/agent/allocator"
	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/gateway"
	"minato/internal/statuswriter/leader"
)

// leaseName returns the Lease used for this workload's leader election.
func (w *workload) leaseName() model.ObjectName {
	if w.Controller != nil {
		return allocator.LeaseName()
	}
	if w.Ingress != nil {
		return w.Ingress.Service
	}
	return model.ObjectName{Namespace: model.DNSService.Namespace, Name: "minato-dns"}
}

// startLeaderElection takes part in the leader election until stopCtx is done.
func (w *workload) startLeaderElection(stopCtx context.Context) {
	election := leader.Election{
		Client:         w.api.Client,
		Lease:          w.leaseName(),
		Identity:       w.PodName,
		CandidateCount: w.leaderCandidateCount,
	}

	w.Run("leader election", func(ctx context.Context) error {
		// Leave the election when stopCtx is done, so that another pod leads while this one drains.
		electionCtx, stop := context.WithCancel(ctx)
		defer stop()
		defer context.AfterFunc(stopCtx, stop)()

		if err := election.Run(electionCtx, w.runAsLeader); err != nil {
			return err
		}
		// Keep running during the drain, because a component that returns early stops the process.
		<-ctx.Done()
		return nil
	})
}

// leaderCandidateCount returns 0 to keep the pod out of the leader election until it has synced, and 1 afterwards. The
// exact number of candidates does not matter, because a Deployment has few pods.
func (w *workload) leaderCandidateCount() int {
	s := w.snapshotBuilder.Current()
	if s.DNSSynced || s.IngressesSynced || (w.Controller != nil && w.pod.Ready() == nil) {
		return 1
	}
	return 0
}

// runAsLeader runs the workload's cluster-wide status writers until ctx is done.
func (w *workload) runAsLeader(ctx context.Context) {
	w.Log.Info("this pod is the leader")
	w.isLeader.Store(true)
	defer w.isLeader.Store(false)

	if w.Controller != nil {
		w.api.RunWriters(ctx, append(w.allocator.Writers(), w.publishNodes)...)
		return
	}

	writers := []func(context.Context) error{statuswriter.NewEventRecorder(w.api, 0).RunForWorkload}
	if w.Ingress != nil {
		writers = append(writers,
			statuswriter.NewIngressWriter(statuswriter.IngressConfig{
				API:       w.api,
				Pods:      &w.Ingress.IngressPods,
				ProxyPlan: w.pod.Node().RoutePlan,
			}).Run,
			statuswriter.MigratedServiceWriter{API: w.api, ProxyService: w.Ingress.Service}.Run)
	} else {
		writers = append(writers, statuswriter.DNSConfigWriter{API: w.api, Check: w.dns.ValidateCorefile, InDNSPod: true}.Run)
	}

	if w.Ingress != nil && w.Ingress.EnableGatewayAPI {
		writers = append(writers, w.runGatewayStatusWriter)
	}
	w.api.RunWriters(ctx, writers...)
}

// runGatewayStatusWriter writes the status of Gateways. It pauses while the proxy Service points to the node agents
// instead of these pods, because the agents then write the status.
func (w *workload) runGatewayStatusWriter(ctx context.Context) error {
	cfg := gateway.Config{
		API:                 w.api,
		GatewayClass:        w.Ingress.Class,
		ProxyService:        w.Ingress.Service,
		Changed:             w.targetPortsChanged,
		HasServiceProxy:     gateway.AgentsReplaceKubeProxy(w.AgentNamespace),
		LoadBalancerClass:   w.Ingress.LoadBalancerClass,
		ListensOnTargetPort: func(_ string, port uint16) (bool, bool) { return w.pod.Node().ServesTargetPort(port) },
	}
	return gateway.RunUnlessStandby(ctx, cfg, func(s *model.Snapshot) bool {
		return statuswriter.IsServedByAgents(s.Service(cfg.ProxyService))
	})
}
