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

// Cluster is a World with the plans of its components. It computes each plan at most once, so it serves one snapshot.
type Cluster struct {
	*explain.World
	// Brief is for many questions at once. It leaves out what costs a request or a search for each of them, such as the
	// symptoms of pods, and looks up no name outside the cluster.
	Brief bool

	announcePlan     *announce.Plan
	routePlansByNode map[string]*route.Plan
	routesByGateway  map[model.ObjectName][]*model.Route // the routes that ask for each Gateway
	allocProblems    map[model.ServiceName]model.Finding
	addresses        *addressIndex
	backendsByAddr   map[netip.Addr]*model.Backend
	podsByService    map[*model.Service]podSelection
	endpoints        map[*model.Service]Endpoints
	searchedObjects  int // objects that a search for similar ones has looked at
}

// New gives a World its defaults.
func New(w explain.World) *Cluster {
	w.Zone.Domain = cmp.Or(w.Zone.Domain, "cluster.local")
	w.Nodes, w.LANClient = cmp.Or[explain.NodeSource](w.Nodes, explain.NopSource{}),
		cmp.Or[explain.LANClient](w.LANClient, explain.NopSource{})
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

// podSelection is the pods of a Service.
type podSelection struct {
	pods       []model.Pod
	byName     map[string]*model.Pod // by "namespace/name"
	unreadable bool                  // they cannot be read
}

// selectPods asks once for each Service. s may be nil.
func (c *Cluster) selectPods(s *model.Service) podSelection {
	selected, cached := c.podsByService[s]
	if cached || c.Pods == nil || s == nil || s.Selector == "" {
		return selected
	}
	pods, known := c.Pods.SelectedPods(s.Name.Namespace, s.Selector)
	selected = podSelection{pods, make(map[string]*model.Pod, len(pods)), !known}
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

// maxSearchedObjects limits the searches for similar objects, which would cost `explain --all` all objects for each mistake.
const maxSearchedObjects = 200_000

// ChargeSearchBudget counts the objects that such a search looks at.
func (c *Cluster) ChargeSearchBudget(objects int) { c.searchedObjects += objects }

// SearchBudgetExhausted reports whether further searches must be left out.
func (c *Cluster) SearchBudgetExhausted() bool { return c.searchedObjects > maxSearchedObjects }

// AnnouncePlan returns the plan that says which nodes announce each address.
func (c *Cluster) AnnouncePlan() *announce.Plan {
	if c.announcePlan == nil {
		c.announcePlan = announce.New(c.Snapshot)
	}
	return c.announcePlan
}

// RoutePlan returns the plan of a node's Ingress proxy.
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
	if c.APIOnly { // some networks give pods addresses that are not in the ranges of the Node objects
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
