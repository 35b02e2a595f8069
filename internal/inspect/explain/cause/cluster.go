// Package cause diagnoses why a Service has no backend, a load balancer has no address, an Ingress has no controller,
// or a route has no listener. These causes do not depend on the client, so a single query and `explain --all` report
// the same ones.
package cause

import (
	"cmp"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/route"
)

// Cluster adds cached plans and indexes to a World. Each is computed at most once, so a Cluster is valid for only one
// snapshot.
type Cluster struct {
	*explain.World
	// BulkMode is set when many queries run at once, as in `explain --all`. It skips costly details, such as the logs and
	// Events of unready pods, and does not resolve names outside the cluster.
	BulkMode bool

	announcePlan                *announce.Plan
	routePlansByNode            map[string]*route.Plan
	routesByGateway             map[model.ObjectName][]*model.Route // keyed by the Gateway that a parentRef refers to
	allocationProblemsByService map[model.ServiceName]model.Finding
	addresses                   *addressIndex
	backendsByAddr              map[netip.Addr]*model.Backend
	podsByService               map[*model.Service]podSelection
	endpoints                   map[*model.Service]Endpoints
	searchedObjects             int // objects examined so far for "did you mean" suggestions
}

// New returns a Cluster for w. It fills in the default cluster domain, and replaces missing sources with no-ops.
func New(w explain.World) *Cluster {
	w.Zone.Domain = cmp.Or(w.Zone.Domain, "cluster.local")
	w.Nodes = cmp.Or[explain.NodeSource](w.Nodes, explain.NopSource{})
	w.LANClient = cmp.Or[explain.LANClient](w.LANClient, explain.NopSource{})
	w.Workloads = cmp.Or[explain.WorkloadSource](w.Workloads, explain.NopSource{})

	return &Cluster{
		World:            &w,
		routePlansByNode: map[string]*route.Plan{},
		podsByService:    map[*model.Service]podSelection{},
		endpoints:        map[*model.Service]Endpoints{},
	}
}

// SelectedPods returns the pods that a Service selects, as far as they are known.
func (c *Cluster) SelectedPods(s *model.Service) []model.Pod {
	return c.selectPods(s).pods
}

type podSelection struct {
	pods       []model.Pod
	byName     map[string]*model.Pod // by "namespace/name"
	unreadable bool                  // the pods could not be listed
}

// selectPods returns the pods that Service s selects, and caches the result. s may be nil.
func (c *Cluster) selectPods(s *model.Service) podSelection {
	selected, cached := c.podsByService[s]
	if cached || c.Pods == nil || s == nil || s.Selector == "" {
		return selected
	}

	pods, known := c.Pods.SelectedPods(s.Name.Namespace, s.Selector)
	selected = podSelection{pods: pods, byName: make(map[string]*model.Pod, len(pods)), unreadable: !known}
	for i, p := range pods {
		selected.byName[p.Namespace+"/"+p.Name] = &pods[i]
	}
	c.podsByService[s] = selected
	return selected
}

// SelectedPod returns the pod NAMESPACE/NAME if a Service selects it, and otherwise nil. s may be nil.
func (c *Cluster) SelectedPod(s *model.Service, name string) *model.Pod {
	return c.selectPods(s).byName[name]
}

// maxSearchedObjects limits how many objects are examined in total for "did you mean" suggestions. Without it, `explain
// --all` would scan all objects once for every mistake.
const maxSearchedObjects = 200_000

// ChargeSearchBudget records that a search for a "did you mean" suggestion has examined some objects.
func (c *Cluster) ChargeSearchBudget(objects int) { c.searchedObjects += objects }

// SearchBudgetExhausted reports whether searches for "did you mean" suggestions have reached their limit.
func (c *Cluster) SearchBudgetExhausted() bool { return c.searchedObjects > maxSearchedObjects }

// AnnouncePlan returns the plan that says which nodes announce each address.
func (c *Cluster) AnnouncePlan() *announce.Plan {
	if c.announcePlan == nil {
		c.announcePlan = announce.New(c.Snapshot)
	}
	return c.announcePlan
}

// RoutePlan returns the routing table of a node's Ingress proxy.
func (c *Cluster) RoutePlan(node string) *route.Plan {
	if c.routePlansByNode[node] == nil {
		n := c.Snapshot.NodeByName(node)
		if c.APIOnly { // a controller in pods uses the backends of all nodes
			n = &model.Node{}
		}
		c.routePlansByNode[node] = route.New(c.Snapshot.ForNode(n))
	}
	return c.routePlansByNode[node]
}

// InPodRange reports whether an address lies in a pod range.
func (c *Cluster) InPodRange(a netip.Addr) bool {
	if c.APIOnly { // some CNI plugins assign pod IPs outside the nodes' podCIDRs
		if b := c.BackendAt(a); b != nil && b.Pod != "" && c.indexAddresses().nodes[a] == nil {
			return true
		}
	}
	return model.PrefixesContain(c.PodCIDRs, a) || c.NodeByPodIP(a) != nil
}

// IsOutsideCluster reports whether an address belongs to neither a node nor a pod.
func (c *Cluster) IsOutsideCluster(a netip.Addr) bool {
	return !c.InPodRange(a) && c.Snapshot.NodeByAddr(a) == nil
}
