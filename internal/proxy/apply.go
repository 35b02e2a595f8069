package proxy

import (
	"context"

	"minato/internal/model"
	"minato/internal/proxy/filter"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
)

// Name is the component's name in reports of package apply.
func (s *Server) Name() string { return "ingress" }

// Plan is what the proxy does now.
func (s *Server) Plan() *route.Plan { return s.routes.Load().Plan }

// BackendConns returns the open connections to backends.
func (s *Server) BackendConns() *upstream.BackendConns { return &s.chain.Resolver.Dialer.Conns }

// Withdraw stops sending requests to routes and backends that next does not have.
func (s *Server) Withdraw(ctx context.Context, next *model.Snapshot) error {
	if err := ctx.Err(); err != nil || !next.Complete || !next.IngressesSynced {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latestSnapshot.Store(next)
	s.latestPlan = s.latestPlan.Next(next)
	s.activatePlan(s.Plan().Withdraw(s.latestPlan))
	return nil
}

// Publish takes over next. Pools of held Services keep the backends that they have.
func (s *Server) Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	if err := ctx.Err(); err != nil || !next.Complete || !next.IngressesSynced {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.latestSnapshot.Store(next)
	s.latestPlan = s.latestPlan.Next(next)
	s.activatePlan(s.latestPlan.Hold(held, s.Plan()))
	s.streams.Apply(s.latestPlan)
	s.published.Store(true)
	s.classPorts.changed.Notify()
	if next.GatewayAPI.Synced { // a part of the routes would give wrong errors 404
		s.gatewayPorts.changed.Notify()
	}

	select {
	case s.routesChanged <- struct{}{}:
	default:
	}
	return nil
}

// activatePlan makes a plan what requests see.
func (s *Server) activatePlan(plan *route.Plan) {
	old := s.routes.Load()
	pools, closeGone := old.Pools.Next(old.Plan, plan)
	s.routes.Store(&filter.Routes{Plan: plan, Pools: pools})
	closeGone()
	for _, source := range plan.DeletedSources(old.Plan) {
		for _, chain := range s.allChains() {
			chain.Forget(source)
		}
	}
}
