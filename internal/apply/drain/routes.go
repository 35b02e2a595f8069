package drain

import (
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// routeGracePeriod is how long connections outlive their TCPRoute, so that replacing a route closes none.
const routeGracePeriod = 5 * time.Second

// removedRoutes holds the frontends that have lost their TCPRoute and may still have connections, by address.
type removedRoutes map[netip.AddrPort]removedRoute

type removedRoute struct {
	service  model.ServiceName
	frontend model.Frontend
	closeAt  time.Time
}

func (r removedRoute) scheduledClose() model.ScheduledClose {
	return model.ScheduledClose{Reason: model.CloseRouteRemoved, At: r.closeAt}
}

// hasTCPRoute reports whether a TCPRoute forwards a frontend to at least one valid Service.
func hasTCPRoute(svc *model.Service, frontend model.Frontend) bool {
	isValid := func(share model.ServiceShare) bool { return share.Service != model.ServiceName{} }
	return frontend.Protocol == model.TCP && slices.ContainsFunc(svc.Shares[frontend.PortName], isValid)
}

// update starts a timer for each frontend that has lost its route, and stops it if the frontend has a route again or
// belongs to another Service.
func (r removedRoutes) update(changes []model.ServiceChange, now time.Time) {
	for _, change := range changes {
		if change.Old == nil || len(change.Old.Shares) == 0 {
			continue
		}
		for _, frontend := range change.Old.Frontends {
			isKept := change.New != nil && hasTCPRoute(change.New, frontend)
			if hasTCPRoute(change.Old, frontend) && !isKept {
				r[frontend.Addr] = removedRoute{
					service:  change.Name,
					frontend: frontend,
					closeAt:  now.Add(routeGracePeriod),
				}
			}
		}
	}

	for _, change := range changes {
		if change.New == nil || len(r) == 0 {
			continue
		}
		for _, frontend := range change.New.Frontends {
			isReused := frontend.Protocol == model.TCP && r[frontend.Addr].service != change.Name
			if isReused || hasTCPRoute(change.New, frontend) {
				delete(r, frontend.Addr)
			}
		}
	}
}

// closeTime returns when to close a connection that a removed route has forwarded, and otherwise the zero value. svc is
// the connection's Service, or nil if that was deleted.
func (r removedRoutes) closeTime(conn model.Connection, svc *model.Service) model.ScheduledClose {
	route, found := r[conn.ServiceFrontend.Addr]
	if !found || route.service != conn.Service || conn.Protocol != model.TCP {
		return model.ScheduledClose{}
	}

	// An HTTP listener may now have the port. Its connections lead to the Service's own endpoints.
	if svc != nil {
		for backend := range svc.AllBackends() {
			if backend.Key() == conn.BackendKey {
				return model.ScheduledClose{}
			}
		}
	}
	return route.scheduledClose()
}

// withFrontend returns a copy of a Service that has the route's frontend, so that its connections can be listed. svc is
// nil if the Service was deleted.
func (r removedRoute) withFrontend(svc *model.Service) *model.Service {
	listed := model.Service{Name: r.service}
	if svc != nil {
		listed = *svc
	}
	listed.Frontends = append(slices.Clip(listed.Frontends), r.frontend)
	return &listed
}
