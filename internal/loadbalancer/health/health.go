// Package health plans the responses to external load balancers. They ask each node, at a Service's
// healthCheckNodePort, whether to send traffic for that Service to the node.
//
// This port exists for Services of type LoadBalancer with externalTrafficPolicy Local. The weight of a node is the
// number of ready endpoints with different addresses on it. Terminating endpoints do not count, although they still
// receive traffic: so the load balancer turns away before the last endpoint is gone. The responses are those of
// kube-proxy (k8s.io/kubernetes/pkg/proxy/healthcheck/service_health.go), with separate numbers for the two IP
// families.
//
// A plan is a pure function of a snapshot. The package opens no ports: package server does.
package health

import (
	"fmt"
	"maps"
	"net/netip"
	"strconv"

	"minato/internal/model"
)

// Check is one node's response for one Service.
type Check struct {
	Service    model.ServiceName
	Port       uint16
	IPv4, IPv6 int // ready endpoints of the family on this node, each address counted once
}

// Plan holds the Checks of a node. It is immutable; a nil Plan has none.
type Plan struct {
	Checks map[model.ServiceName]Check

	snapshot *model.Snapshot
}

// Next returns the plan of a snapshot. It recalculates only the Services that differ from the snapshot of p, or all if
// the node has changed.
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

// planService plans one Service. ok is false if the Service has no healthCheckNodePort.
func planService(svc *model.Service, node *model.Node) (check Check, ok bool) {
	if svc == nil || node == nil || !svc.Proxied || svc.Type != model.TypeLoadBalancer || svc.HealthCheckNodePort == 0 ||
		svc.ExternalTrafficPolicy != model.Local {
		return Check{}, false
	}

	addrs := map[netip.Addr]bool{}
	for _, port := range svc.Ports {
		if svc.HasShares(port.Name) && len(svc.Shares) < len(svc.Ports) {
			continue // every node serves this port, so the others decide
		}

		for _, ip := range svc.ClusterIPs {
			frontend := model.Frontend{
				Addr:     netip.AddrPortFrom(ip, port.Port),
				Protocol: port.Protocol,
				Kind:     model.LoadBalancer,
				PortName: port.Name,
			}
			selection := model.Select(svc, frontend, node, model.Outside)
			for _, b := range selection.Backends {
				if !selection.Fallback {
					addrs[b.Addr.Addr()] = true
				}
			}
		}
	}

	check = Check{Service: svc.Name, Port: svc.HealthCheckNodePort}
	for a := range addrs {
		if a.Is6() {
			check.IPv6++
		} else {
			check.IPv4++
		}
	}
	return check, true
}

// Min combines two Checks, with the smaller number of endpoints for each family.
func (c Check) Min(other Check) Check {
	c.IPv4, c.IPv6 = min(c.IPv4, other.IPv4), min(c.IPv6, other.IPv6)
	return c
}

// Response is an HTTP response.
type Response struct {
	Status int
	Weight string // header X-Load-Balancing-Endpoint-Weight
	Body   string // JSON
}

// Response returns the response at an address of the family. If healthy is false, the node rejects all traffic, because
// its data path may be out of date.
func (c Check) Response(ipv6, healthy bool) Response {
	endpoints := c.IPv4
	if ipv6 {
		endpoints = c.IPv6
	}
	resp := Response{Status: 503, Weight: strconv.Itoa(endpoints)}
	if endpoints > 0 && healthy {
		resp.Status = 200
	}
	resp.Body = fmt.Sprintf(
		"{\n\t\"service\": {\n\t\t\"namespace\": %q,\n\t\t\"name\": %q\n\t},\n\t\"localEndpoints\": %d,\n\t\"serviceProxyHealthy\": %t\n}",
		c.Service.Namespace, c.Service.Name, endpoints, healthy)
	return resp
}
