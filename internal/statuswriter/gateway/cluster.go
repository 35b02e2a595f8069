package gateway

import (
	"context"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
)

// proxyPortName is the name of a port that the agents' Service has only if they run the component proxy.
const proxyPortName = "proxy"

// AgentsProxyServices returns Config.HasServiceProxy for pods: some agent in a namespace is live, and has the component
// proxy.
func AgentsProxyServices(namespace string) func(*model.Snapshot) bool {
	return func(s *model.Snapshot) bool {
		svc := s.Service(model.ServiceName{Namespace: namespace, Name: model.AgentServiceName})
		if svc == nil || !slices.ContainsFunc(svc.Ports, func(p model.Port) bool { return p.Name == proxyPortName }) {
			return false
		}
		for b := range svc.AllBackends() {
			if b.Serving {
				return true
			}
		}
		return false
	}
}

// RunUnlessStandby runs a Writer whenever standby returns false, until ctx ends. Then it returns nil.
func RunUnlessStandby(ctx context.Context, cfg Config, standby func(*model.Snapshot) bool) error {
	var running sync.WaitGroup
	defer running.Wait()

	var stop context.CancelFunc // nil while no Writer runs
	return cfg.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		switch wait := standby(s); {
		case wait && stop != nil:
			stop()
			running.Wait()
			stop = nil
		case !wait && stop == nil:
			writerCtx, cancel := context.WithCancel(ctx)
			stop = cancel
			running.Go(func() { _ = New(cfg).Run(writerCtx) }) // it returns only nil
		}
		return 0
	})
}
