package cause

import (
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// APIServerOrigins returns the origins from which the API server may connect to Services such as webhooks, the most
// likely first.
func (c *Cluster) APIServerOrigins() (origins []explain.Origin) {
	defaultNode := c.DefaultNode()
	if defaultNode == nil {
		return nil
	}

	add := func(o explain.Origin) {
		o.IsAPIServer = true
		if !slices.Contains(origins, o) {
			origins = append(origins, o)
		}
	}

	// Under `minato up`, the API server connects from the first running node. Elsewhere it may use Konnectivity agents.
	if c.PolicyEngine != nil || (c.HasNodeLocalDNS && !c.Snapshot.AgentsKnown()) {
		for n := range c.Snapshot.Nodes() {
			if n.Ready {
				add(explain.NodeOrigin(n))
			}
		}
	} else if !c.FromManifests && c.Pods != nil {
		for _, selector := range []string{"k8s-app=konnectivity-agent", "app=konnectivity-agent"} {
			agents, _ := c.Pods.SelectedPods("kube-system", selector)
			for _, p := range agents {
				add(explain.PodOrigin(p))
			}
		}
	}

	if len(origins) > 0 {
		return origins
	}

	// Otherwise, the API server runs on the nodes whose addresses are endpoints of the Service default/kubernetes.
	if s := c.Snapshot.Service(model.ServiceName{Namespace: "default", Name: "kubernetes"}); s != nil && !c.FromManifests {
		for b := range s.AllBackends() {
			if n := c.Snapshot.NodeByAddr(b.Addr.Addr()); n != nil {
				add(explain.NodeOrigin(n))
			}
		}
	}

	if len(origins) == 0 {
		// The API server runs outside the cluster. The trace still needs some node to choose a backend.
		add(explain.Origin{Kind: explain.FromNode, Node: defaultNode.Name})
	}
	return origins
}
