//go:build linux

package kubeadm

import (
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/grpcguide"
)

// testGRPC follows the guide "Balance gRPC". The cluster needs the chart with Ingress pods, the CRDs of the Gateway
// API, and grpcguide.Image. All its nodes must be up.
func (c *Cluster) testGRPC(t *testing.T) {
	defer c.Kubectl(t, "delete", "namespace", "shop", "frontend", "--ignore-not-found", "--wait=false")
	grpcguide.Cluster{
		Kubectl: c.Kubectl,
		File: func(t *testing.T, manifests ...string) string {
			return c.write(t, "grpc.yaml", "---\n"+strings.Join(manifests, "\n---\n"))
		},
		Network: func(p grpcguide.Pod) netns.NS {
			for _, n := range c.Nodes {
				if network, ok := podNetworks(t, n)[p.Addr]; ok {
					return network
				}
			}
			t.Fatalf("no node has pod %v", p)
			return netns.NS{}
		},
	}.Follow(t)
}
