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
	"minato/internal/source/metallb"
)

// LoadBalancerDefaults are the settings of load balancing that do not come from the API.
type LoadBalancerDefaults struct {
	Pools         []model.Pool          // in force while there is no ConfigMap; may be empty
	NoPoolHint    string                // how to make a pool, for Services that wait because there is none
	NodeNetworks  []netip.Prefix        // of the nodes' links
	ReservedAddrs map[netip.Addr]string // addresses of other machines in Networks, with their owners in words
	Links         *model.NodeNetworks

	// These two must be set before any object is known.
	PoolNamespace string // empty: metallb.PoolConfigNamespace
	Class         string // see model.LoadBalancing
}

// Namespace returns the namespace of the pools.
func (d LoadBalancerDefaults) Namespace() string {
	return cmp.Or(d.PoolNamespace, metallb.PoolConfigNamespace)
}

// SetPoolNamespace checks a name, and sets it. An empty one stands for the default.
func (d *LoadBalancerDefaults) SetPoolNamespace(name string) error {
	if name != "" && len(validation.IsDNS1123Label(name)) > 0 {
		return fmt.Errorf("%q is not the name of a namespace, such as %s", name, metallb.PoolConfigNamespace)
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
	if len(o.LoadBalancer.IgnoredAnnotations) == 0 || !(&model.LoadBalancing{Class: d.Class}).Serves(&o.Service) {
		return o
	}
	warned := *o
	warned.Findings = slices.Concat(o.Findings, o.LoadBalancer.IgnoredAnnotations)
	return &warned
}

// MetalLBPod is a pod of MetalLB.
type MetalLBPod struct {
	Pod         model.ObjectName
	Idle        bool   // it is terminating, or none of its containers runs
	SpeakerNode string // the node, if the pod is a speaker
}

// MetalLBLabels select the pods of MetalLB: those of its manifests, and those of its Helm chart.
var MetalLBLabels = [2]string{"app=metallb", "app.kubernetes.io/name=metallb"}

// HasMetalLBLabel reports whether the labels of a pod include one of the MetalLBLabels.
func HasMetalLBLabel(labels map[string]string) bool {
	return slices.ContainsFunc(MetalLBLabels[:], func(selector string) bool {
		key, value, _ := strings.Cut(selector, "=")
		return labels[key] == value
	})
}

// ConvertMetalLBPod converts a pod; ok is false if it has none of the MetalLBLabels, and for an idle pod unless it is
// the speaker of a node. It need not be ready: MetalLB's controller changes Services before that.
func ConvertMetalLBPod(o *corev1.Pod) (r MetalLBPod, ok bool) {
	running := func(c corev1.ContainerStatus) bool { return c.State.Running != nil }
	r = MetalLBPod{
		Pod:  model.NameOf(o),
		Idle: o.DeletionTimestamp != nil || !slices.ContainsFunc(o.Status.ContainerStatuses, running),
	}
	if o.Labels["component"] == "speaker" || o.Labels["app.kubernetes.io/component"] == "speaker" {
		r.SpeakerNode = o.Spec.NodeName
	}
	return r, HasMetalLBLabel(o.Labels) && (!r.Idle || r.SpeakerNode != "")
}

// commitLoadBalancing writes nothing before the whole configuration and the rivals were read. A node tells its peers
// when it has sent all routes, and they drop the others then. namespaces and nodes say whether any of these changed.
func (w *world) commitLoadBalancing(e *model.Editor, namespaces, nodes bool) {
	bgpListed, bgpChanged := w.bgpState()
	rejoin := namespaces || bgpChanged || w.PoolConfigs.dirty() || w.AddressPools.dirty() || w.L2Advertisements.dirty() ||
		(nodes && w.metalLB.BGPSelectsNodes()) // the nodes decide whether the selectors of two objects overlap
	if rejoin {
		w.metalLB.Update(w.metalLBObjects())
		if keys := w.metalLB.NodeLabelKeys(); !maps.Equal(keys, w.nodeLabels) {
			w.nodeLabels = keys
			for _, n := range w.Nodes.known {
				e.SetNode(w.node(n))
			}
		}
	}

	if nodes || w.MetalLBPods.dirty() || w.MetalLBChartPods.dirty() {
		w.ownSpeakers = w.withoutSpeaker()
	}

	if !w.PoolConfigs.listed || !w.AddressPools.listed || !w.L2Advertisements.listed ||
		!bgpListed || !w.MetalLBPods.listed ||
		!w.MetalLBChartPods.listed || (w.metalLB.NeedsSecrets() && !w.BGPSecrets.listed) {
		return
	}

	l := &model.LoadBalancing{
		Networks:  w.LoadBalancing.NodeNetworks,
		Taken:     w.LoadBalancing.ReservedAddrs,
		Links:     w.LoadBalancing.Links,
		Class:     w.LoadBalancing.Class,
		Advice:    w.LoadBalancing.NoPoolHint,
		Elsewhere: w.elsewhere(),
		APIAddrs:  w.APIAddrs,
	}
	if l.Elsewhere != "" {
		l.TakenOver = w.ownSpeakers
	}

	w.metalLB.Populate(l, w.LoadBalancing.Namespace(), w.LoadBalancing.Pools)
	e.SetLoadBalancing(l)
	w.followPools(e, l)
}

// rivals yields the pods of MetalLB in the namespace of the pools. Anybody can label a pod in another one.
func (w *world) rivals(yield func(MetalLBPod) bool) {
	for _, pods := range []map[model.ObjectName]MetalLBPod{w.MetalLBPods.all(), w.MetalLBChartPods.all()} {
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
		speakers[r.SpeakerNode] = true
	}
	for _, n := range w.Nodes.known {
		if n.Labels[model.BGPNodeLabel] == "true" && !speakers[n.Name] {
			nodes = append(nodes, n.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// bgpState reports whether all BGPKinds were read, and whether they or the Secrets have changed since the last join.
func (b *Batch) bgpState() (listed, changed bool) {
	listed = true
	changed = b.BGPSecrets.dirty()
	for _, s := range []*Objects[*metallb.BGPObject]{&b.BGPPeers, &b.BGPAdvertisements, &b.BFDProfiles, &b.Communities} {
		listed, changed = listed && s.listed, changed || s.dirty()
	}
	return listed, changed
}

// metalLBObjects returns what the configuration is made of. Afterwards, none of MetalLB's objects counts as changed.
func (b *Batch) metalLBObjects() *metallb.Objects {
	namespace := b.LoadBalancing.Namespace()
	o := &metallb.Objects{
		Namespace:         namespace,
		Nodes:             b.Nodes.known,
		LocalNodeOnly:     b.LocalNodeOnly,
		ConfigMap:         b.PoolConfigs.all()[model.ObjectName{Namespace: namespace, Name: metallb.PoolConfigName}],
		AddressPools:      b.AddressPools.all(),
		L2Advertisements:  b.L2Advertisements.all(),
		BGPPeers:          b.BGPPeers.all(),
		BGPAdvertisements: b.BGPAdvertisements.all(),
		BFDProfiles:       b.BFDProfiles.all(),
		Communities:       b.Communities.all(),
		BGPSecrets:        b.BGPSecrets.all(),
		SecretsForbidden:  b.BGPSecrets.refused,
		AssumeBGPSecrets:  b.AssumeBGPSecrets,
	}

	o.Namespaces = func(by model.Selectors) (selected []string) {
		for _, n := range b.Namespaces.known {
			if by.Match(n.Labels) {
				selected = append(selected, n.Name)
			}
		}
		return selected
	}

	for _, k := range BGPKinds() {
		if k.Objects(b).refused {
			o.ForbiddenResources = append(o.ForbiddenResources, k.Resource)
		}
	}
	return o
}
