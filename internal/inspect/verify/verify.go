// Package verify checks the Service layer of any cluster by sending real traffic from temporary pods. It expects the
// behavior of kube-proxy and CoreDNS, whichever implementation the cluster runs. See docs/guides/verify.md.
//
// It creates objects only in its own temporary namespace, and changes nothing else.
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
	// Image is the image of the probe pods, which must contain /minato-agent. It defaults to the installed agent's image.
	Image string
	// Nodes names the nodes that run the probe pods. If there are fewer than two, others are added deterministically.
	Nodes []string
	// ExtraNodeAddresses lists, by node name, additional addresses on which NodePorts must be reachable from outside.
	ExtraNodeAddresses map[string][]netip.Addr
	// DialExternal opens the "tcp" and "udp" connections from outside the cluster. If it is nil, they originate on this
	// machine, and are skipped if it cannot reach the nodes.
	DialExternal func(ctx context.Context, network, address string) (net.Conn, error)
	// LoadBalancers controls whether two real load balancers are created.
	LoadBalancers LoadBalancerMode
	// LoadBalancerClass is the class of those load balancers.
	LoadBalancerClass string
	// ProbeDSR adds a third load balancer with direct server return, if minato implements the first two.
	ProbeDSR bool
	// IngressClass adds an Ingress of this class.
	IngressClass string
	// MasqueradeAll declares that the proxy runs with --masquerade-all, for clusters where no ConfigMap shows it.
	MasqueradeAll bool
	// SettleTimeout is how long a probe is repeated until it gives the expected result. The default is 20 s.
	SettleTimeout time.Duration
	// Progress receives one line per step.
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

// Run starts the pods, runs all probes once and cleans up. Failed probes are listed in the Report and do not cause an
// error.
func Run(ctx context.Context, cfg Config) (Report, error) {
	s, err := Start(ctx, cfg)
	if err != nil {
		return Report{}, err
	}
	r, err := s.Probe(ctx)
	return r, errors.Join(err, s.Close(ctx))
}
