package preflight

import (
	"context"
	"errors"
	"net/netip"

	"k8s.io/client-go/kubernetes"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// ReadLoadBalancers returns the load balancers as the agents will see them without MetalLB, with the agents' settings.
// It reads no Secret, and takes the passwords for granted.
func (c *Cluster) ReadLoadBalancers(ctx context.Context, client kubernetes.Interface) (*model.Snapshot, error) {
	namespace := c.PoolNamespace()
	snapshot, unread, err := source.Load(ctx, poolReader{kube.ClientReader(client), namespace}, source.LoadOptions{
		Components:    source.Components{Nodes: true, LoadBalancing: true},
		SkipSecrets:   true,
		LoadBalancing: source.LoadBalancerDefaults{PoolNamespace: namespace, Class: c.effectiveAgentSetting("load-balancer-class")},
		Omit:          func(in source.Input) bool { return in.IsOneOf(source.PodKind) },
	})

	for _, u := range unread {
		if !u.Kind.IsOneOf(source.ConfigMapKind) { // Read reports that one
			snapshot = nil
			err = errors.Join(err, u)
		}
	}
	return snapshot, err
}

// poolReader lists MetalLB's kinds only in the namespace where they count, which needs fewer rights.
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
	type key struct {
		peer   string
		prefix netip.Prefix
	}

	counts := map[string]int{}
	seen := map[key]bool{}
	for _, a := range announce.New(s).Announcements() {
		for _, r := range a.Routes(node) {
			if k := (key{r.Peer, r.Prefix}); !seen[k] {
				seen[k] = true
				counts[r.Peer]++
			}
		}
	}
	return counts
}
