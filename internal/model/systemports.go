package model

import "fmt"

// Ports that the cluster itself uses on every node. They are listed in one place because a Service or a hostPort that
// took one of them would cut nodes off from each other.
const (
	MetricsPort   = 10249 // TCP
	KubeletPort   = 10250 // TCP
	HealthPort    = 10256 // TCP
	HeartbeatPort = 10262 // UDP
)

// ControllerPort has the probes and the metrics of the controller, in the network of its node.
const ControllerPort = 10263

// AlternateHealthPort takes the place of HealthPort in agents that run beside a CNI plugin with its own Service proxy.
const AlternateHealthPort = 10264

// DNSMetricsPort is where DNS pods have their metrics, as those of CoreDNS do.
const DNSMetricsPort = 9153

// SystemPort is a port of every node that belongs to the cluster itself.
type SystemPort struct {
	Protocol Protocol
	Port     uint16
	Owner    string // the part of the cluster that uses it, worded for the user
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
	holder := fmt.Sprintf("Service %s, which is older", c.Winner)
	if c.Addr.Addr().IsUnspecified() {
		addr = fmt.Sprintf("NodePort %d", c.Addr.Port())
	}

	switch {
	case c.System != "":
		holder = "the cluster itself, for " + c.System
	case c.ClusterIP:
		holder = fmt.Sprintf("Service %s, whose ClusterIP it is", c.Winner)
	case c.Allocated:
		holder = fmt.Sprintf("Service %s, whose load balancer address it is", c.Winner)
	}
	return fmt.Sprintf("%s/%s belongs to %s", addr, c.Protocol, holder)
}
