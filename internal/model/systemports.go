package model

import "fmt"

// Ports that the cluster itself uses on every node. No Service or hostPort may use them, because that would cut the
// nodes off from each other.
const (
	MetricsPort   = 10249 // TCP
	KubeletPort   = 10250 // TCP
	HealthPort    = 10256 // TCP
	HeartbeatPort = 10262 // UDP
)

// ControllerPort is the port, in the node's network namespace, on which the controller serves its probes and metrics.
const ControllerPort = 10263

// AlternateHealthPort replaces HealthPort for agents that run alongside a CNI plugin with its own Service proxy.
const AlternateHealthPort = 10264

// DNSMetricsPort is the port on which the DNS pods serve metrics. It is the same as in CoreDNS.
const DNSMetricsPort = 9153

// SystemPort is a port that the cluster itself uses on every node.
type SystemPort struct {
	Protocol Protocol
	Port     uint16
	Owner    string // tells the user which cluster component uses the port
}

// SystemPorts lists the ports that no Service and no hostPort can use at a node's address.
func SystemPorts() []SystemPort {
	return []SystemPort{
		{TCP, MetricsPort, "the nodes' metrics"},
		{TCP, KubeletPort, "the kubelets"},
		{TCP, HealthPort, "the nodes' health checks"},
		{UDP, HeartbeatPort, "the heartbeats between nodes"},
	}
}

// String says which Service, or which part of the cluster, uses the address.
func (c Conflict) String() string {
	addr := c.Addr.String()
	if c.Addr.Addr().IsUnspecified() {
		addr = fmt.Sprintf("NodePort %d", c.Addr.Port())
	}

	var holder string
	switch {
	case c.SystemComponent != "":
		holder = "the cluster itself, for " + c.SystemComponent
	case c.IsWinnersClusterIP:
		holder = fmt.Sprintf("Service %s, whose ClusterIP it is", c.Winner)
	case c.IsWinnersLoadBalancerIP:
		holder = fmt.Sprintf("Service %s, whose load balancer address it is", c.Winner)
	default:
		holder = fmt.Sprintf("Service %s, which is older", c.Winner)
	}
	return fmt.Sprintf("%s/%s belongs to %s", addr, c.Protocol, holder)
}
