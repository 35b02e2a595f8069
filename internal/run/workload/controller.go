package workload

import (
	"context"
	"errors"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/run/allocator"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter/agentsecret"
)

// ControllerConfig configures the pod that works for the whole cluster in the place of the agents, so that nodes need
// no rights for that. It runs in the network of its node, because it may be needed before there is a pod network.
type ControllerConfig struct {
	NodeName       string
	Dir            agentsecret.Dir
	HeartbeatKey   []byte                       // see agentsecret.Writer
	Pools          *source.LoadBalancerDefaults // nil without the component loadbalancer
	CRDManifest    string                       // a manifest with those that it creates if they are missing
	MetalLBMetrics bool
}

// addController returns the jobs of the controller, and the kinds that it reads.
func (w *workload) addController(c *node.Config) ([]string, kube.WatchOptions) {
	pools := w.Controller.Pools
	components := []string{report.ComponentController}
	w.builder.Update(func(b *source.Batch) {
		b.Restrictions.AgentService = model.ServiceName{Namespace: w.AgentNamespace, Name: model.AgentServiceName}
		if pools != nil {
			b.LoadBalancing, components = *pools, append(components, report.ComponentLoadBalancer)
		}
	})

	c.CheckReady = func() error {
		if pools != nil && w.builder.Current().LoadBalancing == nil {
			return errors.New("the configuration of load balancers has not been read")
		}
		return nil
	}

	w.allocator = allocator.Allocator{
		API:             w.api,
		Builder:         w.builder,
		HeartbeatSource: c.Source,
		NodeName:        w.Controller.NodeName,
		Pools:           pools,
	}

	w.arrivalCount = func() uint64 { return 0 }
	w.Run("shared values",
		(&agentsecret.Writer{API: w.api, Namespace: w.AgentNamespace, HeartbeatKey: w.Controller.HeartbeatKey}).Run)
	if crds := w.Controller.CRDManifest; crds != "" {
		w.Run("CRDs", func(ctx context.Context) error {
			w.api.CreateCRDs(ctx, crds)
			<-ctx.Done()
			return nil
		})
	}
	return components, kube.WatchOptions{LoadBalancing: pools != nil}
}
