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

// workloadSamples has one pod of each workload: the newest, which has the current settings.
type workloadSamples map[model.ObjectRef]samplePod

type samplePod struct {
	model.Pod
	object *corev1.Pod
}

// add passes over the pods that run nowhere. Those of a CronJob count after their end too, because more will come.
func (s *workloadSamples) add(o *corev1.Pod, p model.Pod) {
	workload := p.Workload()
	if p.Node == "" || (p.IsTerminated() && workload.Kind != "CronJob") {
		return
	}
	if *s == nil {
		*s = workloadSamples{}
	}
	if old, ok := (*s)[workload]; !ok || old.object.CreationTimestamp.Before(&o.CreationTimestamp) {
		(*s)[workload] = samplePod{p, o}
	}
}

// Callers returns the workloads of a namespace whose settings have addresses; "" stands for all. It reads no Secrets.
func (p *Lookup) Callers(namespace string) (callers []facts.Caller) {
	switch {
	case p.preloaded != nil:
	case namespace == "":
		p.listPodsEverywhere(source.Query{})
	default:
		p.PodsInNamespace(namespace)
	}

	workloads := slices.DeleteFunc(slices.SortedFunc(maps.Keys(p.samples), model.ObjectRef.Compare),
		func(w model.ObjectRef) bool { return namespace != "" && w.Namespace != namespace })
	configMaps := p.configMapsUsedBy(namespace, workloads)
	var finder podconfig.CallFinder
	for _, w := range workloads {
		s := p.samples[w]
		calls := finder.Calls(s.object, func(name string) *corev1.ConfigMap {
			return configMaps[model.ObjectName{Namespace: w.Namespace, Name: name}]
		})
		if len(calls) > 0 {
			callers = append(callers, facts.Caller{Pod: s.Pod, Calls: calls})
		}
	}
	return callers
}

// configMapsUsedBy returns those that some workloads use. It lists them once, or else in each namespace.
func (p *Lookup) configMapsUsedBy(scope string, workloads []model.ObjectRef) map[model.ObjectName]*corev1.ConfigMap {
	if p.Client == nil {
		return p.preloaded.configMaps
	}

	used := map[model.ObjectName]*corev1.ConfigMap{}
	namespaces := map[string]bool{}
	for _, w := range workloads {
		podconfig.Values(p.samples[w].object, func(name string) *corev1.ConfigMap {
			used[model.ObjectName{Namespace: w.Namespace, Name: name}], namespaces[w.Namespace] = nil, true
			return nil
		})
	}

	keep := func(o *corev1.ConfigMap) {
		if _, ok := used[model.NameOf(o)]; ok {
			used[model.NameOf(o)] = o
		}
	}
	if len(namespaces) > 1 && kube.ClientReader(p.Client).Each(p.Ctx, source.ConfigMapKind, source.Query{Namespace: scope},
		func(o source.Object) { keep(o.(*corev1.ConfigMap)) }) == nil {
		return used
	}

	for _, namespace := range slices.Sorted(maps.Keys(namespaces)) {
		forEachObject(p, source.ConfigMapKind, source.Query{Namespace: namespace}, keep)
	}
	return used
}
