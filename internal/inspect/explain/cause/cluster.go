// Package cause says why a Service has no backend, a load balancer no address, an Ingress no controller, or a route no
// listener. The causes depend on no client, so a single explanation and `explain --all` give the same ones.
package cause

import (
	"cmp"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/route"
)

// Cluster is a World with the plans of its components. It computes each plan at most once, so it serves one question.
type Cluster struct {
	*explain.World
	// Brief leaves out the symptoms of pods, which would cost a request for each broken Service.
	Brief bool

	announce *announce.Plan
	plans    map[string]*route.Plan
	children map[model.ObjectName][]*model.Route // the routes that ask for each Gateway
	problems map[model.ServiceName]string
	pods     map[netip.Addr]bool
	compared int // pods whose labels were compared with a selector
}

// New gives a World its defaults.
func New(w explain.World) *Cluster {
	w.Zone.Domain = cmp.Or(w.Zone.Domain, "cluster.local")
	w.Nodes, w.Outside = cmp.Or[explain.Nodes](w.Nodes, explain.Unseen{}),
		cmp.Or[explain.Outside](w.Outside, explain.Unseen{})
	w.Workloads = cmp.Or[explain.Workloads](w.Workloads, explain.Unseen{})
	return &Cluster{World: &w, plans: map[string]*route.Plan{}}
}

// podAddrs returns the addresses of all pods that are endpoints. Some networks give pods addresses that are not in the
// ranges of the Node objects.
func (c *Cluster) podAddrs() map[netip.Addr]bool {
	if c.pods == nil {
		c.pods = map[netip.Addr]bool{}
		for s := range c.Snapshot.Services() {
			for b := range s.AllBackends() {
				if b.Target != "" {
					c.pods[b.Addr.Addr()] = true
				}
			}
		}
		for n := range c.Snapshot.Nodes() {
			for _, a := range n.Addrs {
				delete(c.pods, a)
			}
		}
	}
	return c.pods
}

// Selected returns the pods that a Service selects, as far as they are known.
func (c *Cluster) Selected(s *model.Service) []model.Pod {
	if c.Pods == nil || s.Selector == "" {
		return nil
	}
	pods, _ := c.Pods.Selected(s.Name.Namespace, s.Selector)
	return pods
}

// Announcements returns the plan that says which nodes announce each address.
func (c *Cluster) Announcements() *announce.Plan {
	if c.announce == nil {
		c.announce = announce.New(c.Snapshot)
	}
	return c.announce
}

// Routes returns the plan of a node's Ingress proxy.
func (c *Cluster) Routes(node string) *route.Plan {
	if c.plans[node] == nil {
		n := c.Snapshot.NodeNamed(node)
		if c.Foreign { // a controller in pods uses the backends of all nodes
			n = &model.Node{}
		}
		c.plans[node] = route.New(c.Snapshot.On(n))
	}
	return c.plans[node]
}

// OfPods reports whether an address lies in a pod range.
func (c *Cluster) OfPods(a netip.Addr) bool {
	return c.Foreign && c.podAddrs()[a] || model.Within(c.PodCIDRs, a) || c.NodeOfPods(a) != nil
}

// OutsideCluster reports whether an address belongs to neither a node nor a pod.
func (c *Cluster) OutsideCluster(a netip.Addr) bool {
	return !c.OfPods(a) && c.Snapshot.LocalNode(a) == nil
}
