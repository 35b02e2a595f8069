// Package health computes the responses to health checks from external load balancers. A load balancer probes a
// Service's healthCheckNodePort on each node to decide whether to send that Service's traffic there.
//
// The port exists for Services of type LoadBalancer with externalTrafficPolicy Local. A node's weight is the number of
// distinct ready endpoint addresses on it. Terminating endpoints do not count, although they still receive traffic, so
// that the load balancer drains the node before its last endpoint is gone. The responses match kube-proxy's
// (k8s.io/kubernetes/pkg/proxy/healthcheck/service_health.go), with a separate count for each IP family.
//
// A plan is a pure function of a snapshot. Package server opens the ports.
package health

import (
	"fmt"
	"maps"
	"net/netip"
	"strconv"

	"minato/internal/model"
)

// Check is the health check state of one Service on one node.
type Check struct {
	Service                            model.ServiceName
	Port                               uint16
	NumIPv4Endpoints, NumIPv6Endpoints int // the number of distinct ready endpoint addresses on this node, per IP family
}

// Plan holds the Checks of a node. It is immutable; a nil Plan has none.
type Plan struct {
	Checks map[model.ServiceName]Check

	snapshot *model.Snapshot
}

// Next returns the plan for snapshot s. It recomputes only the Services that changed since p was computed, or all of
// them if s is for a different node.
func (p *Plan) Next(s *model.Snapshot) *Plan {
	next := &Plan{Checks: map[model.ServiceName]Check{}, snapshot: s}
	var before *model.Snapshot
	if p != nil && p.snapshot != nil && nodeName(p.snapshot) == nodeName(s) {
		before = p.snapshot
		maps.Copy(next.Checks, p.Checks)
	}

	for _, c := range model.Diff(before, s).Services {
		if check, ok := planService(c.New, s.Node); ok {
			next.Checks[c.Name] = check
		} else {
			delete(next.Checks, c.Name)
		}
	}
	return next
}

func nodeName(s *model.Snapshot) string {
	if s.Node == nil {
		return ""
	}
	return s.Node.Name
}

// planService computes the Check for one Service. ok is false if the Service needs no health check port on the node.
func planService(svc *model.Service, node *model.Node) (check Check, ok bool) {
	if svc == nil || node == nil || !needsHealthCheck(svc) {
		return Check{}, false
	}

	// Collect the distinct addresses of the ready endpoints on this node, over all ports and IP families.
	addrs := map[netip.Addr]bool{}
	for _, port := range svc.Ports {
		if svc.HasShares(port.Name) && len(svc.Shares) < len(svc.Ports) {
			continue // ports that forward to other Services' endpoints count only if the Service has no other ports
		}

		for _, ip := range svc.ClusterIPs {
			// Select the backends for traffic from the load balancer. The ClusterIP is used only to choose the IP family.
			frontend := model.Frontend{
				Addr:     netip.AddrPortFrom(ip, port.Port),
				Protocol: port.Protocol,
				Kind:     model.LoadBalancer,
				PortName: port.Name,
			}
			selection := model.Select(svc, frontend, node, model.Outside)
			if selection.UsesTerminating {
				continue // the backends are all terminating
			}
			for _, b := range selection.Backends {
				addrs[b.Addr.Addr()] = true
			}
		}
	}

	check = Check{Service: svc.Name, Port: svc.HealthCheckNodePort}
	for a := range addrs {
		if a.Is6() {
			check.NumIPv6Endpoints++
		} else {
			check.NumIPv4Endpoints++
		}
	}
	return check, true
}

func needsHealthCheck(svc *model.Service) bool {
	isLocalLoadBalancer := svc.Type == model.TypeLoadBalancer && svc.ExternalTrafficPolicy == model.Local
	return svc.Proxied && isLocalLoadBalancer && svc.HealthCheckNodePort != 0
}

// WithMinEndpoints returns c with the endpoint count of each IP family capped at the count in other.
func (c Check) WithMinEndpoints(other Check) Check {
	c.NumIPv4Endpoints = min(c.NumIPv4Endpoints, other.NumIPv4Endpoints)
	c.NumIPv6Endpoints = min(c.NumIPv6Endpoints, other.NumIPv6Endpoints)
	return c
}

// Response is the HTTP response to a health check.
type Response struct {
	Status int
	Weight string // header X-Load-Balancing-Endpoint-Weight
	Body   string // JSON
}

// Response returns the response to a health check that arrived over IPv4 or IPv6. If healthy is false, the check fails
// regardless of the endpoints, because the node's data path may be out of date.
func (c Check) Response(ipv6, healthy bool) Response {
	endpoints := c.NumIPv4Endpoints
	if ipv6 {
		endpoints = c.NumIPv6Endpoints
	}

	resp := Response{Status: 503, Weight: strconv.Itoa(endpoints)}
	if endpoints > 0 && healthy {
		resp.Status = 200
	}

	resp.Body = fmt.Sprintf(
		"{\n\t\"service\": {\n\t\t\"namespace\": %q,\n\t\t\"name\": %q\n\t},\n"+
			"\t\"localEndpoints\": %d,\n\t\"serviceProxyHealthy\": %t\n}",
		c.Service.Namespace, c.Service.Name, endpoints, healthy)
	return resp
}
