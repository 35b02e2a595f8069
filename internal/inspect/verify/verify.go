// Package verify checks the Service layer of any cluster with real traffic, from temporary pods. It expects what
// kube-proxy and CoreDNS do, whichever programs serve the cluster. See docs/guides/verify.md.
//
// It creates objects only in a namespace of its own, and changes nothing else.
package verify

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"k8s.io/client-go/rest"
)

// Config says where and what to probe. Only REST is required.
type Config struct {
	REST *rest.Config
	// Image has /minato-agent as its entry point. The default is the image of the installed agent.
	Image string
	// Nodes get the pods. Other nodes are added until there are two, always the same ones.
	Nodes []string
	// ExtraNodeAddresses are more addresses of the nodes, by node name, at which NodePorts must answer from outside.
	ExtraNodeAddresses map[string][]netip.Addr
	// DialExternal opens the connections from outside, over "tcp" and "udp". Without it they start on this machine, and
	// are skipped if it does not reach the nodes.
	DialExternal func(ctx context.Context, network, address string) (net.Conn, error)
	// LoadBalancers says whether the cluster is asked for two real load balancers.
	LoadBalancers LoadBalancerMode
	// LoadBalancerClass is the class of those load balancers.
	LoadBalancerClass string
	// DSR adds a third one with direct server return, if minato serves them.
	DSR bool
	// IngressClass adds an Ingress of this class.
	IngressClass string
	// MasqueradeAll says that the proxy runs with --masquerade-all, where no ConfigMap says so.
	MasqueradeAll bool
	// SettleTimeout is how long a probe is repeated until it gives the expected result. The default is 20 s.
	SettleTimeout time.Duration
	// Progress gets a line for each step.
	Progress io.Writer
}

// LoadBalancerMode says when real load balancers are created. In a cloud they cost money.
type LoadBalancerMode string

const (
	// LoadBalancersAuto creates them if the cluster has an address pool and no cloud provider. It is the default.
	LoadBalancersAuto LoadBalancerMode = "auto"
	LoadBalancersYes  LoadBalancerMode = "yes"
	LoadBalancersNo   LoadBalancerMode = "no"
)

// Run starts the pods, probes once and cleans up. Probes that fail are in the Report, and are no error.
func Run(ctx context.Context, cfg Config) (Report, error) {
	s, err := Start(ctx, cfg)
	if err != nil {
		return Report{}, err
	}
	r, err := s.Probe(ctx)
	return r, errors.Join(err, s.Close(ctx))
}
