package gateway

import (
	"context"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
)

// proxyPortName is a port that the agents' Service has only if the agents replace kube-proxy.
const proxyPortName = "proxy"

// AgentsReplaceKubeProxy returns a function for Config.HasServiceProxy, for use in Ingress pods. The function reports
// whether the agents in namespace replace kube-proxy and at least one of them is serving.
func AgentsReplaceKubeProxy(namespace string) func(*model.Snapshot) bool {
	return func(s *model.Snapshot) bool {
		svc := s.Service(model.ServiceName{Namespace: namespace, Name: model.AgentServiceName})
		isProxyPort := func(p model.Port) bool { return p.Name == proxyPortName }
		if svc == nil || !slices.ContainsFunc(svc.Ports, isProxyPort) {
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

// RunUnlessStandby runs a Writer while standby returns false, and stops it while standby returns true. It returns nil
// when ctx is canceled.
func RunUnlessStandby(ctx context.Context, cfg Config, standby func(*model.Snapshot) bool) error {
	var running sync.WaitGroup
	defer running.Wait()

	var stop context.CancelFunc // nil while no Writer runs
	return cfg.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		wait := standby(s)
		switch {
		case wait && stop != nil:
			stop()
			running.Wait()
			stop = nil
		case !wait && stop == nil:
			writerCtx, cancel := context.WithCancel(ctx)
			stop = cancel
			running.Go(func() { _ = New(cfg).Run(writerCtx) }) // Run always returns nil
		}
		return 0
	})
}
