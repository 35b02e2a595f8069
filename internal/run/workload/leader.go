package workload

import (
	"context"

	"minato/internal/model"
	"minato/internal/run/allocator"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/gateway"
	"minato/internal/statuswriter/leader"
)

// lease names the pod that leads this workload.
func (w *workload) lease() model.ObjectName {
	if w.Controller != nil {
		return allocator.LeaseName()
	}
	if w.Ingress != nil {
		return w.Ingress.Service
	}
	return model.ObjectName{Namespace: model.DNSService.Namespace, Name: "minato-dns"}
}

// startLeader takes part in elections until until ends.
func (w *workload) startLeader(until context.Context) {
	election := leader.Election{Client: w.api.Client, Lease: w.lease(), Identity: w.PodName, CandidateCount: w.candidates}
	w.Run("leader election", func(ctx context.Context) error {
		standing, stop := context.WithCancel(ctx)
		defer stop()
		defer context.AfterFunc(until, stop)()
		if err := election.Run(standing, w.lead); err != nil {
			return err
		}
		<-ctx.Done()
		return nil
	})
}

// candidates is 0 until the pod has read all that a leader needs. A Deployment has few pods, so all of them stand.
func (w *workload) candidates() int {
	if s := w.builder.Current(); s.DNSSynced || s.IngressesSynced || (w.Controller != nil && w.pod.Ready() == nil) {
		return 1
	}
	return 0
}

// lead does the work for the whole cluster until ctx ends.
func (w *workload) lead(ctx context.Context) {
	w.Log.Info("this pod is the leader")
	w.leading.Store(true)
	defer w.leading.Store(false)

	if w.Controller != nil {
		w.api.RunWriters(ctx, w.allocator.Writers()...)
		return
	}

	work := []func(context.Context) error{statuswriter.NewEventRecorder(w.api, 0).RunForWorkload}
	if w.Ingress != nil {
		work = append(work,
			statuswriter.NewIngressWriter(statuswriter.IngressConfig{
				API:       w.api,
				Pods:      &w.Ingress.IngressPods,
				ProxyPlan: w.pod.Node().RoutePlan,
			}).Run,
			statuswriter.MigratedServiceWriter{API: w.api, ProxyService: w.Ingress.Service}.Run)
	} else {
		work = append(work, statuswriter.DNSConfigWriter{API: w.api, Check: w.dns.ValidateCorefile, InDNSPod: true}.Run)
	}

	if w.Ingress != nil && w.Ingress.EnableGatewayAPI {
		work = append(work, w.writeGateways)
	}
	w.api.RunWriters(ctx, work...)
}

// writeGateways leaves the Gateways to the agents while the Service of the class leads to them.
func (w *workload) writeGateways(ctx context.Context) error {
	cfg := gateway.Config{
		API:                 w.api,
		GatewayClass:        w.Ingress.Class,
		ProxyService:        w.Ingress.Service,
		Changed:             w.targets,
		HasServiceProxy:     gateway.AgentsProxyServices(w.AgentNamespace),
		LoadBalancerClass:   w.Ingress.LoadBalancerClass,
		ListensOnTargetPort: func(_ string, port uint16) (bool, bool) { return w.pod.Node().ServesTargetPort(port) },
	}
	return gateway.RunUnlessStandby(ctx, cfg, func(s *model.Snapshot) bool {
		return statuswriter.IsServedByAgents(s.Service(cfg.ProxyService))
	})
}
