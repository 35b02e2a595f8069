package apiserver

import (
	"net/url"

	"k8s.io/apiserver/pkg/util/webhook"
	aggregator "k8s.io/kube-aggregator/pkg/apiserver"
)

// serviceResolver resolves the Services that the API itself calls: webhooks and aggregated API servers. The API
// connects to their ClusterIPs from a node.
func (s *Server) serviceResolver() webhook.ServiceResolver {
	return aggregator.NewLoopbackServiceResolver(
		aggregator.NewClusterIPServiceResolver(s.informers.Core().V1().Services().Lister()),
		&url.URL{Scheme: "https", Host: s.cfg.Listeners[0].Addr().String()})
}
