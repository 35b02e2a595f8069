package preflight

import (
	"context"
	"errors"

	"k8s.io/client-go/kubernetes"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// ReadLoadBalancers returns a snapshot of the load balancers as the agents would see them once MetalLB is gone. It uses
// the agents' settings. It reads no Secrets, and assumes that the BGP passwords exist.
func (c *Cluster) ReadLoadBalancers(ctx context.Context, client kubernetes.Interface) (*model.Snapshot, error) {
	namespace := c.PoolNamespace()
	reader := poolReader{reader: kube.ClientReader(client), namespace: namespace}
	snapshot, unread, err := source.Load(ctx, reader, source.LoadOptions{
		Components:  source.Components{ReadNodes: true, ReadLoadBalancing: true},
		SkipSecrets: true,
		LoadBalancing: source.LoadBalancerDefaults{
			PoolNamespace: namespace,
			Class:         c.effectiveAgentSetting("load-balancer-class"),
		},
		Omit: func(in source.Input) bool { return in.IsOneOf(source.PodKind) },
	})

	for _, u := range unread {
		if !u.Kind.IsOneOf(source.ConfigMapKind) { // Read reports an unreadable ConfigMap itself
			snapshot = nil
			err = errors.Join(err, u)
		}
	}
	return snapshot, err
}

// poolReader is a source.Reader that lists MetalLB's resources only in the pool namespace, so it needs fewer
// permissions.
type poolReader struct {
	reader    source.Reader
	namespace string
}

func (r poolReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	if k.Group == metallb.Group {
		q.Namespace = r.namespace
	}
	return r.reader.Each(ctx, k, q, yield)
}

// RouteCounts returns how many routes a node advertises to each peer.
func RouteCounts(s *model.Snapshot, node string) map[string]int {
	counts := map[string]int{}
	seen := map[peerRoute]bool{}
	for _, a := range announce.New(s).Announcements() {
		for _, r := range a.Routes(node) {
			route := peerRoute{peer: r.Peer, prefix: r.Prefix}
			if !seen[route] {
				seen[route] = true
				counts[r.Peer]++
			}
		}
	}
	return counts
}
