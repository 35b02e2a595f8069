package podlookup

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/facts"
	"minato/internal/gather/podconfig"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// newestPodByWorkload holds the newest pod of each workload, because that pod has the current settings.
type newestPodByWorkload map[model.ObjectRef]newestPod

type newestPod struct {
	model.Pod
	object *corev1.Pod
}

// add keeps a pod if it is the newest of its workload. It skips unscheduled and terminated pods, except terminated pods
// of a CronJob, which will run again.
func (s *newestPodByWorkload) add(o *corev1.Pod, p model.Pod) {
	workload := p.Workload()
	if p.Node == "" || (p.IsTerminated() && workload.Kind != "CronJob") {
		return
	}

	if *s == nil {
		*s = newestPodByWorkload{}
	}
	if old, ok := (*s)[workload]; !ok || old.object.CreationTimestamp.Before(&o.CreationTimestamp) {
		(*s)[workload] = newestPod{p, o}
	}
}

// Callers returns the workloads of a namespace whose configuration contains addresses. An empty namespace means all
// namespaces. It reads no Secrets.
func (p *Lookup) Callers(namespace string) (callers []facts.Caller) {
	// List the pods for the side effect of filling p.newestPods.
	switch {
	case p.preloaded != nil: // Add or Preload has filled it
	case namespace == "":
		p.listPodsEverywhere(source.Query{})
	default:
		p.PodsInNamespace(namespace)
	}

	workloads := slices.DeleteFunc(slices.SortedFunc(maps.Keys(p.newestPods), model.ObjectRef.Compare),
		func(w model.ObjectRef) bool { return namespace != "" && w.Namespace != namespace })
	configMaps := p.configMapsUsedBy(namespace, workloads)
	var finder podconfig.CallFinder
	for _, w := range workloads {
		s := p.newestPods[w]
		calls := finder.Calls(s.object, func(name string) *corev1.ConfigMap {
			return configMaps[model.ObjectName{Namespace: w.Namespace, Name: name}]
		})
		if len(calls) > 0 {
			callers = append(callers, facts.Caller{Pod: s.Pod, Calls: calls})
		}
	}
	return callers
}

// configMapsUsedBy returns the ConfigMaps that the workloads refer to. If the workloads span several namespaces, it
// first tries a single list request for scope ("" is the whole cluster). Otherwise, or if that fails, it sends one
// request per namespace.
func (p *Lookup) configMapsUsedBy(scope string, workloads []model.ObjectRef) map[model.ObjectName]*corev1.ConfigMap {
	if p.Client == nil {
		return p.preloaded.configMaps
	}

	used := map[model.ObjectName]*corev1.ConfigMap{}
	namespaces := map[string]bool{}
	// Run podconfig.ContainerSettings only to learn the names of the ConfigMaps that the pods use. The ConfigMaps are read
	// below.
	for _, w := range workloads {
		podconfig.ContainerSettings(p.newestPods[w].object, func(name string) *corev1.ConfigMap {
			used[model.ObjectName{Namespace: w.Namespace, Name: name}] = nil
			namespaces[w.Namespace] = true
			return nil
		})
	}

	keep := func(o *corev1.ConfigMap) {
		if _, ok := used[model.NameOf(o)]; ok {
			used[model.NameOf(o)] = o
		}
	}
	if len(namespaces) > 1 {
		err := kube.ClientReader(p.Client).Each(p.Ctx, source.ConfigMapKind, source.Query{Namespace: scope},
			func(o source.Object) { keep(o.(*corev1.ConfigMap)) })
		if err == nil {
			return used
		}
	}

	for _, namespace := range slices.Sorted(maps.Keys(namespaces)) {
		forEachObject(p, source.ConfigMapKind, source.Query{Namespace: namespace}, keep)
	}
	return used
}
