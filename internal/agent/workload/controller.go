package workload

import (
	"context"
	"errors"

	"minato/internal/agent/allocator"
	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/statuswriter/nodepublisher"
)

// ControllerConfig configures the controller pod, which does the cluster-wide work so that agents need no permissions
// for it. The pod uses the host network, because it may be needed before the CNI plugin is ready.
type ControllerConfig struct {
	NodeName       string
	SecretDir      agentsecret.Dir
	HeartbeatKey   []byte                       // if empty, the key in the agents' Secret is kept or generated
	Pools          *source.LoadBalancerDefaults // nil if the loadbalancer component is disabled
	CRDManifest    string                       // CRDs to create if they are missing
	MetalLBMetrics bool
}

// addController sets up the controller. It returns the enabled components and the kinds of objects to watch.
func (w *workload) addController(c *node.Config) ([]string, kube.WatchOptions) {
	pools := w.Controller.Pools
	components := []string{report.ComponentController}
	w.snapshotBuilder.Update(func(b *source.Batch) {
		b.Restrictions.AgentService = model.ServiceName{Namespace: w.AgentNamespace, Name: model.AgentServiceName}
		if pools != nil {
			b.LoadBalancing = *pools
			components = append(components, report.ComponentLoadBalancer)
		}
	})

	c.CheckReady = func() error {
		if pools != nil && w.snapshotBuilder.Current().LoadBalancing == nil {
			return errors.New("the configuration of load balancers has not been read")
		}
		return nil
	}

	w.allocator = allocator.Allocator{
		API:             w.api,
		Builder:         w.snapshotBuilder,
		HeartbeatSource: c.Source,
		NodeName:        w.Controller.NodeName,
		Pools:           pools,
	}

	w.clientCount = func() uint64 { return 0 } // the controller has no clients to drain
	secretWriter := &agentsecret.Writer{API: w.api, Namespace: w.AgentNamespace, HeartbeatKey: w.Controller.HeartbeatKey}
	w.Run("shared values", secretWriter.Run)

	if crds := w.Controller.CRDManifest; crds != "" {
		w.Run("CRDs", func(ctx context.Context) error {
			w.api.CreateCRDs(ctx, crds)
			<-ctx.Done()
			return nil
		})
	}
	return components, kube.WatchOptions{WatchLoadBalancing: pools != nil}
}

// publishNodes maintains the node list for the agents of a large cluster, until ctx is done.
func (w *workload) publishNodes(ctx context.Context) error {
	publisher := nodepublisher.Publisher{
		API:       w.api,
		Builder:   w.snapshotBuilder,
		Namespace: w.AgentNamespace,
		Identity:  w.PodName,
		NodeName:  w.Controller.NodeName,
	}
	return publisher.Run(ctx)
}
