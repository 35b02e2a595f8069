package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"minato/internal/gather/manifest/document"
	"minato/internal/source/annotation"
)

// maxReplicas limits the pods simulated for a StatefulSet. Other workloads get a single pod, but each pod of a
// StatefulSet has a name of its own.
const maxReplicas = 100

// cronJobRunSuffix is appended to a CronJob's name to form the name of its Job. Kubernetes uses the start time in
// minutes since 1970.
const cronJobRunSuffix = "-30000000"

// workload is an object with a pod template. A Pod is its own template.
type workload struct {
	template     corev1.PodTemplateSpec
	templatePath string // field path of the template, such as "spec.template."
	selector     *metav1.LabelSelector
	spec         workloadSpec
}

// workloadSpec is the union of the spec fields of all workload kinds. Custom resources such as Argo's Rollout use the
// same field names.
type workloadSpec struct {
	Replicas       *int32                     `json:"replicas"`
	Selector       json.RawMessage            `json:"selector"`
	Template       corev1.PodTemplateSpec     `json:"template"`
	ServiceName    string                     `json:"serviceName"`
	Ordinals       appsv1.StatefulSetOrdinals `json:"ordinals"`
	CompletionMode batchv1.CompletionMode     `json:"completionMode"`
	JobTemplate    *workloadManifest          `json:"jobTemplate"`
}

type workloadManifest struct {
	Spec workloadSpec `json:"spec"`
}

// pod is a simulated pod, together with the workload that it was created for.
type pod struct {
	*corev1.Pod
	owner      *object
	hasService bool // a Service selects it
}

type label struct{ key, value string }

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }

// checkWorkloadAnnotations reports mistakes in minato's own annotations on a workload and its pod template. Package
// check cannot do this, because snapshots do not include these annotations.
func (s *Set) checkWorkloadAnnotations(o *object) {
	if o.workload == nil || o.doc == nil || o.rejected {
		return
	}

	check := func(kind, field string, annotations map[string]string) {
		_, ignored := annotation.Parse(kind, annotations)
		for _, f := range ignored {
			s.Problems = append(s.Problems, document.Diagnostic{
				Position: o.locateField(field),
				Object:   o.objectKey.ref(),
				Field:    field,
				Reason:   f.String(),
				Warning:  true,
				Code:     f.Code,
			})
		}
	}

	check(o.kind, "metadata.annotations", o.meta.Annotations)
	if w := o.workload; w.templatePath != "" { // a Pod is its own template
		check("pod template", w.templatePath+"metadata.annotations", w.template.Annotations)
	}
}

// parseWorkload extracts the pod template and selector of an object. It returns nil if the object has no pod template.
func parseWorkload(o *object) *workload {
	w := &workload{templatePath: "spec.template."}
	switch t := o.typed.(type) {
	case *corev1.Pod:
		w.templatePath = ""
		w.template = corev1.PodTemplateSpec{ObjectMeta: t.ObjectMeta, Spec: t.Spec}
	// typed is nil for a custom resource, which counts as a workload only if its template has containers.
	case nil, *appsv1.Deployment, *appsv1.StatefulSet, *appsv1.DaemonSet, *appsv1.ReplicaSet,
		*corev1.ReplicationController, *batchv1.Job, *batchv1.CronJob:
		w.spec = document.DecodeLenient[workloadManifest](o.json).Spec
		if w.spec.JobTemplate != nil {
			w.templatePath = "spec.jobTemplate.spec.template."
			w.spec = w.spec.JobTemplate.Spec
		}

		w.template = w.spec.Template
		w.selector = document.DecodeLenient[*metav1.LabelSelector](w.spec.Selector)
		if o.kind == "ReplicationController" {
			w.selector = &metav1.LabelSelector{MatchLabels: document.DecodeLenient[map[string]string](w.spec.Selector)}
		}
		if t == nil && len(w.template.Spec.Containers) == 0 {
			return nil
		}
	default:
		return nil
	}

	setPodDefaults(&w.template.Spec)
	return w
}

// newPods returns the pods that represent a workload, with the names and labels that its controller would give them.
func (s *Set) newPods(o *object) (pods []*corev1.Pod) {
	w := o.workload
	add := func(name string, extraLabels labels.Set) *corev1.Pod {
		p := &corev1.Pod{
			Spec: w.template.Spec,
			ObjectMeta: metav1.ObjectMeta{
				Namespace:       o.namespace,
				Name:            name,
				Labels:          labels.Merge(w.template.Labels, extraLabels),
				Annotations:     w.template.Annotations,
				OwnerReferences: o.meta.OwnerReferences,
			},
		}
		if o.kind != "Pod" {
			p.OwnerReferences = []metav1.OwnerReference{
				{APIVersion: o.apiVersion, Kind: o.kind, Name: o.name, Controller: new(true)},
			}
		}

		pods = append(pods, p)
		return p
	}

	switch o.kind {
	case "Pod":
		add(o.name, nil)
	case "StatefulSet":
		for i := range min(max(ptr.Deref(w.spec.Replicas, 1), 1), maxReplicas) {
			index := strconv.Itoa(int(w.spec.Ordinals.Start) + int(i))
			name := o.name + "-" + index
			if s.byKey[objectKey{"Pod", o.namespace, name}] == nil { // the output of `kubectl get` may already include the pod
				p := add(name, labels.Set{appsv1.StatefulSetPodNameLabel: name, appsv1.PodIndexLabel: index})
				p.Spec.Hostname = name
				p.Spec.Subdomain = w.spec.ServiceName
			}
		}
	case "Job":
		p := add(s.freePodName(o), labels.Set{batchv1.JobNameLabel: o.name, "job-name": o.name})
		if w.spec.CompletionMode == batchv1.IndexedCompletion {
			p.Spec.Hostname = cmp.Or(p.Spec.Hostname, o.name+"-0")
			p.Labels[batchv1.JobCompletionIndexAnnotation] = "0"
		}
	case "CronJob":
		job := o.name + cronJobRunSuffix
		add(s.freePodName(o), labels.Set{batchv1.JobNameLabel: job, "job-name": job})
	case "DeploymentConfig": // of OpenShift
		add(s.freePodName(o), labels.Set{"deploymentconfig": o.name})
	default:
		add(s.freePodName(o), nil)
	}
	return pods
}

func (s *Set) freePodName(o *object) string {
	name := o.name + "-pod"
	for i := 2; s.byKey[objectKey{"Pod", o.namespace, name}] != nil; i++ {
		name = fmt.Sprint(o.name, "-pod", i)
	}
	return name
}

// addRunningPods adds a workload's pods to the cluster, running and ready. It skips a workload that another workload in
// the files controls, because `kubectl get` output includes the ReplicaSets of old revisions.
func (s *Set) addRunningPods(o *object, a *allocator) {
	owner := metav1.GetControllerOfNoCopy(&o.meta)
	if owner != nil && o.kind != "Pod" {
		if parent := s.byKey[objectKey{owner.Kind, o.namespace, owner.Name}]; parent != nil && parent.workload != nil {
			return
		}
	}

	for _, p := range s.newPods(o) {
		p.Spec.NodeName = nodeName
		p.Status = corev1.PodStatus{
			Phase:      corev1.PodRunning,
			HostIP:     nodeIPv4,
			PodIPs:     []corev1.PodIP{{IP: nodeIPv4}, {IP: nodeIPv6}},
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
		}
		if !p.Spec.HostNetwork {
			p.Status.PodIPs = []corev1.PodIP{{IP: a.nextAddress(podsIPv4)}, {IP: a.nextAddress(podsIPv6)}}
		}
		p.Status.PodIP = p.Status.PodIPs[0].IP

		// Register the pod so that the positions of its fields resolve to the workload's pod template.
		key := objectKey{"Pod", p.Namespace, p.Name}
		s.byKey[key] = &object{
			objectKey:   key,
			doc:         o.doc,
			fieldPrefix: o.fieldPrefix + o.workload.templatePath,
			meta:        p.ObjectMeta,
		}
		s.Objects = append(s.Objects, p)

		started := &pod{Pod: p, owner: o}
		s.podsByNamespace[p.Namespace] = append(s.podsByNamespace[p.Namespace], started)
		for k, v := range p.Labels {
			s.podsByLabel[label{k, v}] = append(s.podsByLabel[label{k, v}], started)
		}
	}
}

// matchingPods returns the pods in all namespaces that match a selector. An empty selector matches no pod.
func (s *Set) matchingPods(selector map[string]string) (matches []*pod) {
	// Start from the label with the fewest pods.
	var candidates []*pod
	for i, k := range sortedKeys(selector) {
		if labeled := s.podsByLabel[label{k, selector[k]}]; i == 0 || len(labeled) < len(candidates) {
			candidates = labeled
		}
	}

	for _, p := range candidates {
		if labels.ValidatedSetSelector(selector).Matches(labels.Set(p.Labels)) {
			matches = append(matches, p)
		}
	}
	return matches
}

// selectedPods returns the pods that a Service selects in its own namespace.
func (s *Set) selectedPods(svc *corev1.Service) []*pod {
	return slices.DeleteFunc(s.matchingPods(svc.Spec.Selector), func(p *pod) bool { return p.Namespace != svc.Namespace })
}

// IsScaledToZero reports whether a pod belongs to a workload with "replicas: 0". Such a workload still gets a simulated
// pod, because an autoscaler or an operator may scale it up.
func (s *Set) IsScaledToZero(namespace, name string) bool {
	return slices.ContainsFunc(s.podsByNamespace[namespace], func(p *pod) bool {
		return p.Name == name && ptr.Deref(p.owner.workload.spec.Replicas, 1) == 0
	})
}
