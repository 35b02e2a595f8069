package source

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"minato/internal/model"
)

// LoadBalancerDefaults are the settings of load balancing that do not come from the API.
type LoadBalancerDefaults struct {
	Pools    []model.Pool          // in force while there is no ConfigMap; may be empty
	Advice   string                // how to make a pool, for Services that wait because there is none
	Networks []netip.Prefix        // of the nodes' links
	Taken    map[netip.Addr]string // addresses of other machines in Networks, with their owners in words
	Links    *model.NodeLinks

	// These two must be set before any object is known.
	PoolNamespace string // empty: PoolConfigNamespace
	Class         string // see model.LoadBalancing
}

// Namespace returns the namespace of the pools.
func (d LoadBalancerDefaults) Namespace() string { return cmp.Or(d.PoolNamespace, PoolConfigNamespace) }

// SetPoolNamespace checks a name, and sets it. An empty one stands for the default.
func (d *LoadBalancerDefaults) SetPoolNamespace(name string) error {
	if name != "" && len(validation.IsDNS1123Label(name)) > 0 {
		return fmt.Errorf("%q is not the name of a namespace, such as %s", name, PoolConfigNamespace)
	}
	d.PoolNamespace = name
	return nil
}

// SetClass checks a class as the API does, and sets it. An empty one stands for the default.
func (d *LoadBalancerDefaults) SetClass(class string) error {
	if class != "" && len(validation.IsQualifiedName(class)) > 0 {
		return fmt.Errorf("%q is not a load balancer class, such as %s", class, model.LoadBalancerClass)
	}
	d.Class = class
	return nil
}

// warnOfUnread adds the warnings about annotations to a Service of minato's class. For other Services, another load
// balancer may read these annotations.
func (d LoadBalancerDefaults) warnOfUnread(o *ServiceObject) *ServiceObject {
	if len(o.LoadBalancer.Unread) == 0 || !(&model.LoadBalancing{Class: d.Class}).Serves(&o.Service) {
		return o
	}
	warned := *o
	warned.Findings = slices.Concat(o.Findings, o.LoadBalancer.Unread)
	return &warned
}

// Rival is a pod of MetalLB.
type Rival struct {
	Pod     model.ObjectName
	Idle    bool   // it is terminating, or none of its containers runs
	Speaker string // the node, if the pod is a speaker
}

// PoolsIn returns a pure function that converts the ConfigMap PoolConfigName of a namespace; ok is false for any other.
func PoolsIn(namespace string) func(*corev1.ConfigMap) (c *PoolConfig, ok bool) {
	return func(o *corev1.ConfigMap) (*PoolConfig, bool) {
		if o.Namespace != namespace || o.Name != PoolConfigName {
			return nil, false
		}
		return poolsOfConfigMap(o), true
	}
}

// RivalLabels select the pods of MetalLB: those of its manifests, and those of its Helm chart.
var RivalLabels = [2]string{"app=metallb", "app.kubernetes.io/name=metallb"}

// HasRivalLabel reports whether the labels of a pod include one of the RivalLabels.
func HasRivalLabel(labels map[string]string) bool {
	return slices.ContainsFunc(RivalLabels[:], func(selector string) bool {
		key, value, _ := strings.Cut(selector, "=")
		return labels[key] == value
	})
}

// RivalPod converts a pod; ok is false if it has none of the RivalLabels, and for an idle pod unless it is the speaker
// of a node. It need not be ready: MetalLB's controller changes Services before that.
func RivalPod(o *corev1.Pod) (r Rival, ok bool) {
	running := func(c corev1.ContainerStatus) bool { return c.State.Running != nil }
	r = Rival{Pod: NameOf(o),
		Idle: o.DeletionTimestamp != nil || !slices.ContainsFunc(o.Status.ContainerStatuses, running)}
	if o.Labels["component"] == "speaker" || o.Labels["app.kubernetes.io/component"] == "speaker" {
		r.Speaker = o.Spec.NodeName
	}
	return r, HasRivalLabel(o.Labels) && (!r.Idle || r.Speaker != "")
}

// commitLoadBalancing writes nothing before the whole configuration and the rivals were read. A node tells its peers
// when it has sent all routes, and they drop the others then. namespaces and nodes say whether any of these changed.
func (w *world) commitLoadBalancing(e *model.Edit, namespaces, nodes bool) {
	bgpListed, bgpChanged := w.bgpState()
	rejoin := namespaces || bgpChanged || w.Pools.dirty() || w.AddressPools.dirty() || w.Advertisements.dirty() ||
		nodes && len(w.custom.bgp.labels) > 0 // the nodes decide whether the selectors of two objects overlap
	config := w.Pools.all()[model.ObjectName{Namespace: w.LoadBalancing.Namespace(), Name: PoolConfigName}]
	if config.replaces(w.validPools) {
		w.validPools = config
	}
	if rejoin {
		w.custom.join(&w.Batch, cmp.Or(w.validPools, &PoolConfig{}))
		if keys := w.custom.nodeLabels(); !maps.Equal(keys, w.nodeLabels) {
			w.nodeLabels = keys
			for _, n := range w.Nodes.known {
				e.SetNode(w.node(n))
			}
		}
	}
	if nodes || w.Rivals.dirty() || w.ChartRivals.dirty() {
		w.ownSpeakers = w.withoutSpeaker()
	}
	if !w.Pools.listed || !w.AddressPools.listed || !w.Advertisements.listed || !bgpListed || !w.Rivals.listed ||
		!w.ChartRivals.listed || w.custom.bgp.needsSecrets && !w.BGPSecrets.listed {
		return
	}
	l := &model.LoadBalancing{Networks: w.LoadBalancing.Networks, Taken: w.LoadBalancing.Taken,
		Links: w.LoadBalancing.Links, Class: w.LoadBalancing.Class, Peers: w.custom.bgp.joined,
		Advice: w.LoadBalancing.Advice, Elsewhere: w.elsewhere(), APIAddrs: w.APIAddrs}
	if l.Elsewhere != "" {
		l.TakenOver = w.ownSpeakers
	}
	if !w.custom.poolsHere {
		w.LoadBalancing.configure(l, config, w.validPools)
		l.Objects, l.Notes = append(l.Objects, w.custom.objects...), append(l.Notes, w.custom.notes...)
	} else {
		l.Origin = "the IPAddressPools in namespace " + w.LoadBalancing.Namespace()
		l.Pools, l.Objects, l.Notes, l.Problem = w.custom.joined, w.custom.objects, w.custom.notes, w.custom.problem
		if config != nil {
			l.Pools = append(slices.Clip(l.Pools), w.validPools.replaced()...)
			l.Objects = append(slices.Clip(l.Objects), config.object())
			text := "IPAddressPools have taken the place of this ConfigMap, so Services only keep the addresses that they " +
				"have from it; delete it"
			if w.validPools != nil && len(w.validPools.peers) > 0 && w.custom.bgp.fromConfigMap {
				text += " when BGPPeers exist for its peers, which are still used"
			}
			l.Notes = append(slices.Clip(l.Notes), model.ConfigNote{Object: config.object(), Reason: model.NotServed,
				Text: text})
		}
	}
	if config != nil {
		for _, text := range config.Faults {
			l.Notes = append(slices.Clip(l.Notes), model.ConfigNote{Object: config.object(), Reason: model.InvalidConfig,
				Text: text})
		}
	}
	w.custom.noteIgnored(l)
	e.SetLoadBalancing(l)
	w.followPools(e, l)
}

// replaced returns the pools for a time in which others take their place. Without them, a Service would lose its
// address if its new pool is not the first one that is created.
func (c *PoolConfig) replaced() (pools []model.Pool) {
	if c == nil {
		return nil
	}
	for _, p := range c.Pools {
		p.Replaced = true
		pools = append(pools, p)
	}
	return pools
}

// configure sets the pools of MetalLB's ConfigMap, or the default pools if there is no ConfigMap. newest is the present
// configuration, and valid is the last one without an error; each may be nil.
func (d LoadBalancerDefaults) configure(l *model.LoadBalancing, newest, valid *PoolConfig) {
	origin := "ConfigMap " + d.Namespace() + "/" + PoolConfigName
	switch {
	case newest == nil && len(d.Pools) > 0:
		l.Pools, l.Origin = d.Pools, "the default, because there is neither an IPAddressPool nor "+origin
		return
	case newest == nil:
		l.Origin = "nothing, because there is neither an IPAddressPool nor " + origin
		return
	}
	l.Origin, l.Objects = origin, []model.ConfigObject{newest.object()}
	if valid != nil {
		l.Pools = valid.Pools
		for _, text := range valid.Unused {
			l.Notes = append(l.Notes, model.ConfigNote{Object: newest.object(), Reason: model.NotServed, Text: text})
		}
	}
	if newest.Err != nil {
		l.Problem = newest.Err.Error()
		l.Notes = append(l.Notes, model.ConfigNote{Object: newest.object(), Reason: model.InvalidConfig, Text: l.Problem})
	}
}

// rivals yields the pods of MetalLB in the namespace of the pools. Anybody can label a pod in another one.
func (w *world) rivals(yield func(Rival) bool) {
	for _, pods := range []map[model.ObjectName]Rival{w.Rivals.all(), w.ChartRivals.all()} {
		for _, r := range pods {
			if r.Pod.Namespace == w.LoadBalancing.Namespace() && !yield(r) {
				return
			}
		}
	}
}

// elsewhere names MetalLB if one of its pods runs.
func (w *world) elsewhere() string {
	for r := range w.rivals {
		if !r.Idle {
			return "MetalLB in namespace " + r.Pod.Namespace
		}
	}
	return ""
}

// withoutSpeaker returns the nodes with model.BGPNodeLabel that have no speaker of MetalLB, sorted. A terminating
// speaker may still have its sessions.
func (w *world) withoutSpeaker() (nodes []string) {
	speakers := map[string]bool{}
	for r := range w.rivals {
		speakers[r.Speaker] = true
	}
	for _, n := range w.Nodes.known {
		if n.Labels[model.BGPNodeLabel] == "true" && !speakers[n.Name] {
			nodes = append(nodes, n.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}
