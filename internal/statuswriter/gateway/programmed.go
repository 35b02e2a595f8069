package gateway

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// addressAssignmentTimeout is how long a load balancer may take to assign a requested address before the address is
// reported as not usable.
const addressAssignmentTimeout = 5 * time.Second

// readiness holds the Programmed conditions of a Gateway and of its ports.
type readiness struct {
	addresses        []string                       // IP addresses, then host names
	addressCondition model.Condition                // true if the Gateway has its addresses
	portConditions   map[model.Port]model.Condition // by protocol and number
	gatewayCondition model.Condition                // combines the other conditions
	recheckDelay     time.Duration                  // when to evaluate again even if nothing changes; 0 means never
}

func programmed() model.Condition {
	return model.Condition{Type: model.Programmed, True: true, Reason: model.Programmed, Message: "minato serves it"}
}

func notProgrammed(reason gatewayv1.GatewayConditionReason, format string, v ...any) model.Condition {
	return model.Condition{Type: model.Programmed, Reason: string(reason), Message: fmt.Sprintf(format, v...)}
}

// evaluateReadiness computes the Programmed conditions of a Gateway. It looks at the snapshot, so a Gateway counts as
// programmed only after the API has stored its Service and EndpointSlices.
func (sr *serviceReconciler) evaluateReadiness(s *model.Snapshot, g *model.Gateway, state *serviceState) *readiness {
	svc := s.Service(model.GatewayService(g.Ref.ObjectName))
	if svc == nil || svc.GatewayUID != g.UID {
		svc = &model.Service{Name: model.GatewayService(g.Ref.ObjectName)}
	}

	r := &readiness{portConditions: map[model.Port]model.Condition{}}
	r.addressCondition = sr.checkAddresses(s, g, state, svc, r)
	r.gatewayCondition = r.addressCondition
	for _, p := range state.ports {
		c := sr.checkPort(s, state, svc, p)
		r.portConditions[model.Port{Protocol: p.Protocol, Port: p.Number}] = c
		// The Gateway reports the first failure. But running out of target ports (NoResources) replaces any other.
		if r.gatewayCondition.True || c.Reason == string(gatewayv1.GatewayReasonNoResources) {
			r.gatewayCondition = c
		}
	}

	switch {
	case len(state.ports) == 0:
		r.gatewayCondition = notProgrammed(gatewayv1.GatewayReasonInvalid, "it has no valid listener")
	case state.problem != "":
		r.gatewayCondition = notProgrammed(gatewayv1.GatewayReasonNoResources, "%s", state.problem)
	}
	return r
}

// checkAddresses returns a Programmed condition that says whether the Gateway has all addresses that it requests. It
// also sets r.addresses and r.recheckDelay.
func (sr *serviceReconciler) checkAddresses(s *model.Snapshot, g *model.Gateway,
	state *serviceState, svc *model.Service,
	r *readiness) model.Condition {
	if g.IsInternal() {
		if !svc.IsInternalGatewayService() {
			return notProgrammed(gatewayv1.GatewayReasonPending, "Service %s is not yet of type ClusterIP", svc.Name)
		}
		r.addresses = model.Strings(svc.ClusterIPs)
		return programmed()
	}

	// Drop addresses in a subnet that the nodes have moved out of. If spec.addresses is set, keep only those addresses.
	assigned := slices.DeleteFunc(slices.Clone(svc.LoadBalancerAddrs), func(a netip.Addr) bool {
		_, _, stranded := ipam.ExplainOutsideSubnet(s.LoadBalancing, sr.cfg.FormerNetworks, a)
		return stranded || (len(g.Addresses) > 0 && !slices.Contains(g.Addresses, a))
	})

	r.addresses = model.Strings(assigned)
	if len(g.Addresses) == 0 {
		r.addresses = append(r.addresses, svc.LoadBalancerHosts...)
	}
	r.addresses = r.addresses[:min(len(r.addresses), maxAddresses)]

	hint := fmt.Sprintf("see `kubectl -n %s describe service %s`", svc.Name.Namespace, svc.Name.Name)
	missing := slices.DeleteFunc(slices.Clone(g.Addresses), func(a netip.Addr) bool {
		return slices.Contains(assigned, a)
	})
	families := map[bool]bool{} // the set of requested IP families, keyed by Is6
	for _, a := range g.Addresses {
		families[a.Is6()] = true
	}

	remaining := addressAssignmentTimeout - time.Since(state.writtenAt)
	switch {
	case len(families) < len(g.Addresses):
		return notProgrammed(gatewayv1.GatewayReasonAddressNotUsable,
			"it asks for %s, but can have only one address of each IP family", strings.Join(model.Strings(g.Addresses), ", "))
	case len(missing) > 0 && remaining <= 0:
		return notProgrammed(gatewayv1.GatewayReasonAddressNotUsable, "the load balancer has not given it %s; %s",
			strings.Join(model.Strings(missing), " and "), hint)
	case len(missing) > 0:
		r.recheckDelay = remaining // the load balancer still has time
	case len(r.addresses) > 0:
		return programmed()
	}

	return notProgrammed(gatewayv1.GatewayReasonAddressNotAssigned, "it waits for an address from a load balancer; %s",
		hint)
}

func (sr *serviceReconciler) checkPort(
	s *model.Snapshot, state *serviceState, svc *model.Service, p model.GatewayPort,
) model.Condition {
	inService := slices.ContainsFunc(svc.Ports, func(has model.Port) bool { return has.Name == p.Name() })
	switch {
	case !p.Proxied && !sr.cfg.serviceProxyRuns(s):
		return notProgrammed(gatewayv1.GatewayReasonPending, "port %d/%s needs minato's proxy component on the nodes, "+
			"which does not run; another service proxy cannot forward TCPRoutes and UDPRoutes", p.Number, p.Protocol)
	case lacksTargetPort(p) && state.targetPortsExhausted:
		return notProgrammed(gatewayv1.GatewayReasonNoResources, "port %d needs one of the proxies' ports %d to %d, and "+
			"other Gateways use all of them", p.Number, model.FirstGatewayTargetPort, model.LastGatewayTargetPort)
	case !inService, !p.Proxied && len(p.Shares) > 0 && !hasBackendWeights(svc, p):
		return notProgrammed(gatewayv1.GatewayReasonPending, "port %d is not yet in Service %s", p.Number, svc.Name)
	case p.Proxied && !sr.hasReadyProxy(svc, p):
		return notProgrammed(gatewayv1.GatewayReasonPending, "no proxy is ready for port %d", p.Number)
	}
	return programmed()
}

// hasBackendWeights reports whether the EndpointSlices of a Service list the weighted backends of a TCP or UDP port.
// The list need not be current, so that editing a route does not change the status of its Gateway.
func hasBackendWeights(svc *model.Service, p model.GatewayPort) bool {
	return slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool {
		return strings.Contains(s.Shares, `"`+p.Name()+`"`)
	})
}

// hasReadyProxy reports whether a Gateway port has a ready endpoint. With Config.ProxyService, a pod can be ready
// before it opens the port, so the proxy in this process must also be listening on it.
func (sr *serviceReconciler) hasReadyProxy(svc *model.Service, p model.GatewayPort) bool {
	if sr.cfg.ProxyService != (model.ServiceName{}) {
		if listening, known := sr.cfg.ListensOnTargetPort("", p.TargetPort); known && !listening {
			return false
		}
	}

	for b := range svc.Backends(p.Name(), model.TCP) {
		if b.Ready && b.Addr.Port() == p.TargetPort {
			return true
		}
	}
	return false
}

// listenerCondition returns the Programmed condition of a listener. A false condition has the reason Invalid or
// Pending, because the Gateway API allows no others.
func (r *readiness) listenerCondition(l *model.Listener) model.Condition {
	c, open := r.portConditions[model.Port{Protocol: l.Protocol.Transport(), Port: l.Port}]
	if !l.Valid || !open {
		return notProgrammed(gatewayv1.GatewayReasonInvalid, "the listener or its Gateway is not valid")
	}

	// A working port is not enough: the Gateway must also have its address.
	if c.True {
		c = r.addressCondition
	}
	if !c.True {
		c.Reason = string(gatewayv1.ListenerReasonPending)
	}
	return c
}

// listenerSetCondition returns the Programmed condition of a ListenerSet. It is false if the set has no valid listener,
// or if a valid listener is not programmed.
func (r *readiness) listenerSetCondition(set *model.ListenerSet) model.Condition {
	c := notProgrammed(gatewayv1.GatewayReasonListenersNotValid, "it has no valid listener")
	for _, l := range set.Listeners {
		if !l.Valid {
			continue
		}
		c = r.listenerCondition(l)
		if !c.True {
			break
		}
	}
	return c
}
