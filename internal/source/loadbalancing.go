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

// LoadBalancerDefaults holds the load balancing settings that do not come from the API.
type LoadBalancerDefaults struct {
	Pools             []model.Pool          // used while there is no ConfigMap; may be empty
	NoPoolHint        string                // tells users how to create a pool, if a Service is pending for lack of one
	NodeNetworks      []netip.Prefix        // the subnets of the nodes' interfaces
	ReservedAddrs     map[netip.Addr]string // addresses that other machines use, each with a description of the machine
	AllocatorNetworks *model.NodeNetworks

	// PoolNamespace and Class must be set before any object is stored.
	PoolNamespace string // defaults to metallb.PoolConfigNamespace
	Class         string // if set, the only spec.loadBalancerClass that is served
}

// Namespace returns the namespace from which address pools are read.
func (d LoadBalancerDefaults) Namespace() string {
	return cmp.Or(d.PoolNamespace, metallb.PoolConfigNamespace)
}

// SetPoolNamespace validates name and sets it as the pool namespace. An empty name selects the default.
func (d *LoadBalancerDefaults) SetPoolNamespace(name string) error {
	if name != "" && len(validation.IsDNS1123Label(name)) > 0 {
		return fmt.Errorf("%q is not the name of a namespace, such as %s", name, metallb.PoolConfigNamespace)
	}
	d.PoolNamespace = name
	return nil
}

// SetClass validates a load balancer class as the API server does, and sets it. An empty class selects the default.
func (d *LoadBalancerDefaults) SetClass(class string) error {
	if class != "" && len(validation.IsQualifiedName(class)) > 0 {
		return fmt.Errorf("%q is not a load balancer class, such as %s", class, model.LoadBalancerClass)
	}
	d.Class = class
	return nil
}

// addAnnotationWarnings returns svc with warnings about its ignored load balancer annotations. Services of another
// class are returned unchanged, because their load balancer may read these annotations.
func (d LoadBalancerDefaults) addAnnotationWarnings(svc *ServiceObject) *ServiceObject {
	if len(svc.LoadBalancer.IgnoredAnnotations) == 0 {
		return svc
	}
	lb := &model.LoadBalancing{Class: d.Class}
	if !lb.Serves(&svc.Service) {
		return svc
	}

	out := *svc
	out.Findings = slices.Concat(svc.Findings, svc.LoadBalancer.IgnoredAnnotations)
	return &out
}

// MetalLBPod describes a pod of a MetalLB installation in the cluster.
type MetalLBPod struct {
	Pod         model.ObjectName
	IsStopped   bool   // the pod is terminating, or none of its containers is running
	SpeakerNode string // the name of the pod's node, if the pod is a speaker
}

// MetalLBLabels are the label selectors for MetalLB's pods. The first matches its manifests, and the second its Helm
// chart.
var MetalLBLabels = [2]string{"app=metallb", "app.kubernetes.io/name=metallb"}

// HasMetalLBLabel reports whether the labels of a pod include one of the MetalLBLabels.
func HasMetalLBLabel(labels map[string]string) bool {
	return slices.ContainsFunc(MetalLBLabels[:], func(selector string) bool {
		key, value, _ := strings.Cut(selector, "=")
		return labels[key] == value
	})
}

// ConvertMetalLBPod converts a pod of MetalLB. ok is false for other pods, and for a controller pod that is terminating
// or not running. A pod that is running but not ready counts, because MetalLB's controller already modifies Services
// then.
func ConvertMetalLBPod(pod *corev1.Pod) (out MetalLBPod, ok bool) {
	running := func(c corev1.ContainerStatus) bool { return c.State.Running != nil }
	out = MetalLBPod{
		Pod:       model.NameOf(pod),
		IsStopped: pod.DeletionTimestamp != nil || !slices.ContainsFunc(pod.Status.ContainerStatuses, running),
	}
	if pod.Labels["component"] == "speaker" || pod.Labels["app.kubernetes.io/component"] == "speaker" {
		out.SpeakerNode = pod.Spec.NodeName
	}
	return out, HasMetalLBLabel(pod.Labels) && (!out.IsStopped || out.SpeakerNode != "")
}

// commitLoadBalancing writes the load balancing configuration to e, but only after all of it and MetalLB's pods have
// been listed. With a partial configuration, a node would tell its BGP peers that it has sent all routes, and the peers
// would drop the missing ones.
func (j *joiner) commitLoadBalancing(e *model.Editor, namespacesChanged, nodesChanged bool) {
	bgpListed, bgpChanged := j.bgpSyncStatus()
	poolsChanged := j.PoolConfigs.hasChanges() || j.AddressPools.hasChanges() || j.L2Advertisements.hasChanges()

	// A change of node labels can change whether two BGP objects select the same node.
	if namespacesChanged || bgpChanged || poolsChanged || (nodesChanged && j.metalLB.BGPSelectsNodes()) {
		j.updateMetalLBConfig(e)
	}
	if nodesChanged || j.MetalLBPods.hasChanges() || j.MetalLBChartPods.hasChanges() {
		j.speakerlessNodes = j.nodesWithoutSpeaker()
	}

	poolsListed := j.PoolConfigs.isListed && j.AddressPools.isListed && j.L2Advertisements.isListed
	podsListed := j.MetalLBPods.isListed && j.MetalLBChartPods.isListed
	if !poolsListed || !bgpListed || !podsListed {
		return
	}
	if j.metalLB.NeedsSecrets() && !j.BGPSecrets.isListed {
		return
	}

	lb := &model.LoadBalancing{
		Networks:          j.LoadBalancing.NodeNetworks,
		TakenAddrs:        j.LoadBalancing.ReservedAddrs,
		AllocatorNetworks: j.LoadBalancing.AllocatorNetworks,
		Class:             j.LoadBalancing.Class,
		NoPoolAdvice:      j.LoadBalancing.NoPoolHint,
		OtherLoadBalancer: j.describeRunningMetalLB(),
		APIAddrs:          j.APIAddrs,
	}
	if lb.OtherLoadBalancer != "" {
		lb.TakenOverNodes = j.speakerlessNodes
	}
	j.metalLB.Populate(lb, j.LoadBalancing.Namespace(), j.LoadBalancing.Pools)

	e.SetLoadBalancing(lb)
	j.updatePools(e, lb)
}

// updateMetalLBConfig rebuilds the MetalLB configuration. If it now selects on different node labels, all Nodes are
// written to e again.
func (j *joiner) updateMetalLBConfig(e *model.Editor) {
	j.metalLB.Update(j.takeMetalLBObjects())

	labelKeys := j.metalLB.NodeLabelKeys()
	if maps.Equal(labelKeys, j.selectedNodeLabels) {
		return
	}

	j.selectedNodeLabels = labelKeys
	for _, node := range j.Nodes.byName {
		e.SetNode(j.nodeForSnapshot(node))
	}
}

// metalLBPods yields MetalLB's pods in the pool namespace, and marks the changes to all MetalLB pods as handled. It
// ignores other namespaces, where anyone could give a pod MetalLB's label.
func (j *joiner) metalLBPods(yield func(MetalLBPod) bool) {
	lists := []map[model.ObjectName]MetalLBPod{j.MetalLBPods.consumeAll(), j.MetalLBChartPods.consumeAll()}
	for _, pods := range lists {
		for _, pod := range pods {
			if pod.Pod.Namespace == j.LoadBalancing.Namespace() && !yield(pod) {
				return
			}
		}
	}
}

// describeRunningMetalLB returns a description of the MetalLB installation if one of its pods is running, or ""
// otherwise.
func (j *joiner) describeRunningMetalLB() string {
	for pod := range j.metalLBPods {
		if !pod.IsStopped {
			return "MetalLB in namespace " + pod.Pod.Namespace
		}
	}
	return ""
}

// nodesWithoutSpeaker returns the sorted names of the nodes that are labeled minato.io/bgp=true and run no MetalLB
// speaker. A terminating speaker counts as running, because its BGP sessions may still be open.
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

// bgpSyncStatus reports whether all BGP resources have been listed, and whether they or their Secrets have changed
// since the last join.
func (b *Batch) bgpSyncStatus() (listed, changed bool) {
	listed = true
	changed = b.BGPSecrets.hasChanges()

	kinds := []*Objects[*metallb.BGPObject]{&b.BGPPeers, &b.BGPAdvertisements, &b.BFDProfiles, &b.Communities}
	for _, objects := range kinds {
		listed = listed && objects.isListed
		changed = changed || objects.hasChanges()
	}
	return listed, changed
}

// takeMetalLBObjects returns all objects that make up the MetalLB configuration, and marks their changes as handled.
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
		SecretsForbidden:  b.BGPSecrets.isForbidden,
		AssumeBGPSecrets:  b.AssumeBGPSecrets,
	}

	objects.SelectNamespaces = func(selectors model.Selectors) (selected []string) {
		for _, n := range b.Namespaces.byName {
			if selectors.Match(n.Labels) {
				selected = append(selected, n.Name)
			}
		}
		return selected
	}

	for _, k := range BGPKinds() {
		if k.Objects(b).isForbidden {
			objects.ForbiddenResources = append(objects.ForbiddenResources, k.Resource)
		}
	}
	return objects
}
