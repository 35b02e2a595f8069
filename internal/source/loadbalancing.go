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

// addAnnotationWarnings adds the warnings about annotations to a Service of minato's class. For other Services, another load
// balancer may read these annotations.
func (d LoadBalancerDefaults) addAnnotationWarnings(svc *ServiceObject) *ServiceObject {
	if len(svc.LoadBalancer.IgnoredAnnotations) == 0 || !(&model.LoadBalancing{Class: d.Class}).Serves(&svc.Service) {
		return svc
	}
	warned := *svc
	warned.Findings = slices.Concat(svc.Findings, svc.LoadBalancer.IgnoredAnnotations)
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
func ConvertMetalLBPod(pod *corev1.Pod) (out MetalLBPod, ok bool) {
	running := func(c corev1.ContainerStatus) bool { return c.State.Running != nil }
	out = MetalLBPod{
		Pod:  model.NameOf(pod),
		Idle: pod.DeletionTimestamp != nil || !slices.ContainsFunc(pod.Status.ContainerStatuses, running),
	}
	if pod.Labels["component"] == "speaker" || pod.Labels["app.kubernetes.io/component"] == "speaker" {
		out.SpeakerNode = pod.Spec.NodeName
	}
	return out, HasMetalLBLabel(pod.Labels) && (!out.Idle || out.SpeakerNode != "")
}

// commitLoadBalancing writes nothing before the whole configuration and the rivals were read. A node tells its peers
// when it has sent all routes, and they drop the others then. namespaces and nodes say whether any of these changed.
func (j *joiner) commitLoadBalancing(e *model.Editor, namespaces, nodes bool) {
	bgpListed, bgpChanged := j.bgpState()
	rejoin := namespaces || bgpChanged || j.PoolConfigs.hasChanges() || j.AddressPools.hasChanges() || j.L2Advertisements.hasChanges() ||
		(nodes && j.metalLB.BGPSelectsNodes()) // the nodes decide whether the selectors of two objects overlap
	if rejoin {
		j.metalLB.Update(j.takeMetalLBObjects())
		if keys := j.metalLB.NodeLabelKeys(); !maps.Equal(keys, j.selectedNodeLabels) {
			j.selectedNodeLabels = keys
			for _, n := range j.Nodes.byName {
				e.SetNode(j.snapshotNode(n))
			}
		}
	}

	if nodes || j.MetalLBPods.hasChanges() || j.MetalLBChartPods.hasChanges() {
		j.takenOverNodes = j.nodesWithoutSpeaker()
	}

	if !j.PoolConfigs.listed || !j.AddressPools.listed || !j.L2Advertisements.listed ||
		!bgpListed || !j.MetalLBPods.listed ||
		!j.MetalLBChartPods.listed || (j.metalLB.NeedsSecrets() && !j.BGPSecrets.listed) {
		return
	}

	l := &model.LoadBalancing{
		Networks:  j.LoadBalancing.NodeNetworks,
		Taken:     j.LoadBalancing.ReservedAddrs,
		Links:     j.LoadBalancing.Links,
		Class:     j.LoadBalancing.Class,
		Advice:    j.LoadBalancing.NoPoolHint,
		Elsewhere: j.describeRunningMetalLB(),
		APIAddrs:  j.APIAddrs,
	}
	if l.Elsewhere != "" {
		l.TakenOver = j.takenOverNodes
	}

	j.metalLB.Populate(l, j.LoadBalancing.Namespace(), j.LoadBalancing.Pools)
	e.SetLoadBalancing(l)
	j.updatePools(e, l)
}

// metalLBPods yields the pods of MetalLB in the namespace of the pools. Anybody can label a pod in another one.
func (j *joiner) metalLBPods(yield func(MetalLBPod) bool) {
	for _, pods := range []map[model.ObjectName]MetalLBPod{j.MetalLBPods.consumeAll(), j.MetalLBChartPods.consumeAll()} {
		for _, pod := range pods {
			if pod.Pod.Namespace == j.LoadBalancing.Namespace() && !yield(pod) {
				return
			}
		}
	}
}

// describeRunningMetalLB names MetalLB if one of its pods runs.
func (j *joiner) describeRunningMetalLB() string {
	for pod := range j.metalLBPods {
		if !pod.Idle {
			return "MetalLB in namespace " + pod.Pod.Namespace
		}
	}
	return ""
}

// nodesWithoutSpeaker returns the nodes with model.BGPNodeLabel that have no speaker of MetalLB, sorted. A terminating
// speaker may still have its sessions.
func (j *joiner) nodesWithoutSpeaker() (nodes []string) {
	hasSpeaker := map[string]bool{}
	for pod := range j.metalLBPods {
		hasSpeaker[pod.SpeakerNode] = true
	}
	for _, n := range j.Nodes.byName {
		if n.Labels[model.BGPNodeLabel] == "true" && !hasSpeaker[n.Name] {
			nodes = append(nodes, n.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// bgpState reports whether all BGPKinds were read, and whether they or the Secrets have changed since the last join.
func (b *Batch) bgpState() (listed, changed bool) {
	listed = true
	changed = b.BGPSecrets.hasChanges()
	for _, s := range []*Objects[*metallb.BGPObject]{&b.BGPPeers, &b.BGPAdvertisements, &b.BFDProfiles, &b.Communities} {
		listed, changed = listed && s.listed, changed || s.hasChanges()
	}
	return listed, changed
}

// takeMetalLBObjects returns what the configuration is made of. Afterwards, none of MetalLB's objects counts as changed.
func (b *Batch) takeMetalLBObjects() *metallb.Objects {
	namespace := b.LoadBalancing.Namespace()
	objects := &metallb.Objects{
		Namespace:         namespace,
		Nodes:             b.Nodes.byName,
		LocalNodeOnly:     b.LocalNodeOnly,
		ConfigMap:         b.PoolConfigs.consumeAll()[model.ObjectName{Namespace: namespace, Name: metallb.PoolConfigName}],
		AddressPools:      b.AddressPools.consumeAll(),
		L2Advertisements:  b.L2Advertisements.consumeAll(),
		BGPPeers:          b.BGPPeers.consumeAll(),
		BGPAdvertisements: b.BGPAdvertisements.consumeAll(),
		BFDProfiles:       b.BFDProfiles.consumeAll(),
		Communities:       b.Communities.consumeAll(),
		BGPSecrets:        b.BGPSecrets.consumeAll(),
		SecretsForbidden:  b.BGPSecrets.forbidden,
		AssumeBGPSecrets:  b.AssumeBGPSecrets,
	}

	objects.Namespaces = func(selectors model.Selectors) (selected []string) {
		for _, n := range b.Namespaces.byName {
			if selectors.Match(n.Labels) {
				selected = append(selected, n.Name)
			}
		}
		return selected
	}

	for _, k := range BGPKinds() {
		if k.Objects(b).forbidden {
			objects.ForbiddenResources = append(objects.ForbiddenResources, k.Resource)
		}
	}
	return objects
}
