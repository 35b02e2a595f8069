package proxy

import (
	"context"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/proxy/filter"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
)

// Name returns the name under which package apply reports this component.
func (s *Server) Name() string { return "ingress" }

// Plan returns the routing plan that requests currently use.
func (s *Server) Plan() *route.Plan { return s.routes.Load().Plan }

// BackendConns returns the open connections to backends.
func (s *Server) BackendConns() *upstream.BackendConns { return &s.chain.Resolver.Dialer.Conns }

// RecentRequests counts the recent requests by route, backend and cause. incomplete is true if some were left out.
func (s *Server) RecentRequests() (requests []observed.Requests, incomplete bool) {
	return s.chain.Metrics.RecentRequests(time.Now())
}

// Withdraw stops sending requests to the routes and backends that are missing from next. It adds no new ones.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if !next.Complete || !next.IngressesSynced {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.latestSnapshot.Store(next)
	s.latestPlan = s.latestPlan.Next(next)
	s.activatePlan(s.Plan().Withdraw(s.latestPlan))
	return nil
}

// Publish starts serving the routes in next. It does nothing until the Ingresses have synced. If held returns true for
// a Service, the pools of that Service keep their current backends.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if !next.Complete || !next.IngressesSynced {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.latestSnapshot.Store(next)
	s.latestPlan = s.latestPlan.Next(next)
	s.activatePlan(s.latestPlan.HoldPools(held, s.Plan()))
	s.streamServer.Apply(s.latestPlan)
	s.hasPublished.Store(true)

	// Wake the goroutines that open and close ports.
	s.classPorts.planChanged.Notify()
	if next.GatewayAPI.Synced { // otherwise a Gateway would answer 404 for routes that are not loaded yet
		s.gatewayPorts.planChanged.Notify()
	}
	select {
	case s.routesChanged <- struct{}{}:
	default:
	}
	return nil
}

// activatePlan switches new requests to plan. It then closes the tunnels that plan does not allow, and frees the
// backend pools, metrics and rate limit state of the routes that were removed.
func (s *Server) activatePlan(plan *route.Plan) {
	old := s.routes.Load()
	pools, closeRemovedPools := old.Pools.Next(old.Plan, plan)
	s.routes.Store(&filter.Routes{Plan: plan, Pools: pools})
	closeRemovedPools()

	if !plan.SameTables(old.Plan) {
		s.tunnels.Recheck()
	}
	for _, source := range plan.DeletedIngressesAndRoutes(old.Plan) {
		s.tunnels.CloseRoute(source)
		for _, chain := range s.allChains() {
			chain.Forget(source)
		}
	}
}
