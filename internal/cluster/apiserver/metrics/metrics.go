// Package metrics serves the API group metrics.k8s.io: the CPU and memory usage of nodes and pods, for `kubectl top`
// and the horizontal autoscaler.
//
// Other clusters run metrics-server, which polls every kubelet all the time. This package asks a kubelet only when a
// client requests metrics of its node or pods, and answers with the kubelet's latest samples. Lists leave out nodes
// that cannot be reached, and their pods. Nothing is stored, so metrics cannot be watched.
package metrics

import (
	"context"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	genericapirequest "k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/registry/rest"
	genericapiserver "k8s.io/apiserver/pkg/server"
	corelisters "k8s.io/client-go/listers/core/v1"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	"k8s.io/metrics/pkg/apis/metrics"
	"k8s.io/metrics/pkg/apis/metrics/install"
	"k8s.io/metrics/pkg/apis/metrics/v1beta1"
)

// sampleWindow is the period over which CPU usage is averaged. It is the interval between two samples of a kubelet.
var sampleWindow = metav1.Duration{Duration: 15 * time.Second}

// Source provides the nodes, the pods and their usage.
type Source struct {
	Nodes corelisters.NodeLister
	Pods  corelisters.PodLister
	// Summary asks the kubelet of a node for the usage of the node and its pods.
	Summary func(ctx context.Context, node string) (*stats.Summary, error)
}

// NewScheme returns a scheme with the types of the group.
func NewScheme() *runtime.Scheme {
	s := runtime.NewScheme()
	install.Install(s)
	metav1.AddToGroupVersion(s, schema.GroupVersion{Version: "v1"})
	return s
}

// NewAPIGroup returns the API group to install in an API server. scheme comes from NewScheme.
func NewAPIGroup(scheme *runtime.Scheme, source Source) *genericapiserver.APIGroupInfo {
	info := genericapiserver.NewDefaultAPIGroupInfo(metrics.GroupName, scheme, metav1.ParameterCodec,
		serializer.NewCodecFactory(scheme))
	// Offer only v1beta1. With v1, kubectl would ignore a metrics-server that replaces this version.
	info.PrioritizedVersions = []schema.GroupVersion{v1beta1.SchemeGroupVersion}
	// Serve only v1beta1. If v1 were served too, kubectl would prefer it, and ignore a metrics-server that the user has
	// installed for v1beta1.
	info.VersionedResourcesStorageMap[v1beta1.SchemeGroupVersion.Version] = map[string]rest.Storage{
		"nodes": storage{
			TableConvertor: rest.NewDefaultTableConvertor(metrics.Resource("nodes")),
			resource:       "nodes",
			kind:           "NodeMetrics",
			emptyObject:    &metrics.NodeMetrics{},
			emptyList:      &metrics.NodeMetricsList{},
			listMetrics:    source.listNodeMetrics,
		},
		"pods": storage{
			TableConvertor: rest.NewDefaultTableConvertor(metrics.Resource("pods")),
			resource:       "pods",
			kind:           "PodMetrics",
			namespaced:     true,
			emptyObject:    &metrics.PodMetrics{},
			emptyList:      &metrics.PodMetricsList{},
			listMetrics:    source.listPodMetrics,
		},
	}
	return &info
}

// listNodeMetrics returns the metrics of the selected nodes whose kubelets answer.
func (s Source) listNodeMetrics(
	ctx context.Context, byLabel labels.Selector, byField fields.Selector,
) (found []runtime.Object, err error) {
	nodes, err := s.Nodes.List(byLabel)
	if err != nil {
		return nil, err
	}

	nodes = slices.DeleteFunc(nodes, func(n *v1.Node) bool {
		return !byField.Matches(fields.Set{"metadata.name": n.Name})
	})

	names := make(map[string]bool)
	for _, n := range nodes {
		names[n.Name] = true
	}

	summaries := s.fetchSummaries(ctx, names)
	for _, n := range nodes {
		if summary := summaries[n.Name]; summary != nil {
			if usage, sampledAt, ok := toResourceList(summary.Node.CPU, summary.Node.Memory); ok {
				found = append(found, &metrics.NodeMetrics{
					ObjectMeta: metricsMeta(n.ObjectMeta),
					Timestamp:  sampledAt,
					Window:     sampleWindow,
					Usage:      usage,
				})
			}
		}
	}
	return found, nil
}

// listPodMetrics returns the metrics of the selected pods whose kubelets answer. Pods can be selected by the same
// fields as in the core API group.
func (s Source) listPodMetrics(
	ctx context.Context, byLabel labels.Selector, byField fields.Selector,
) (found []runtime.Object, err error) {
	pods, err := s.Pods.Pods(genericapirequest.NamespaceValue(ctx)).List(byLabel)
	if err != nil {
		return nil, err
	}

	pods = slices.DeleteFunc(pods, func(p *v1.Pod) bool {
		return p.Spec.NodeName == "" ||
			!byField.Matches(fields.Set{
				"metadata.name":      p.Name,
				"metadata.namespace": p.Namespace,
				"spec.nodeName":      p.Spec.NodeName,
				"status.phase":       string(p.Status.Phase),
			})
	})

	nodes := make(map[string]bool)
	for _, p := range pods {
		nodes[p.Spec.NodeName] = true
	}

	summaries := s.fetchSummaries(ctx, nodes)
	for _, p := range pods {
		if m := podMetrics(p, summaries[p.Spec.NodeName]); m != nil {
			found = append(found, m)
		}
	}
	return found, nil
}

// fetchSummaries asks the kubelets of nodes, all at once. The result leaves out kubelets that do not answer.
func (s Source) fetchSummaries(ctx context.Context, nodes map[string]bool) map[string]*stats.Summary {
	var (
		mu     sync.Mutex
		asking sync.WaitGroup
		found  = make(map[string]*stats.Summary)
	)
	for node := range nodes {
		asking.Go(func() {
			if summary, err := s.Summary(ctx, node); err == nil {
				mu.Lock()
				defer mu.Unlock()
				found[node] = summary
			}
		})
	}

	asking.Wait()
	return found
}

// podMetrics returns the usage of a pod from the summary of its node. It returns nil if the summary has no usage of the
// pod.
func podMetrics(pod *v1.Pod, s *stats.Summary) *metrics.PodMetrics {
	if s == nil {
		return nil
	}

	i := slices.IndexFunc(s.Pods, func(p stats.PodStats) bool {
		return p.PodRef.Namespace == pod.Namespace && p.PodRef.Name == pod.Name
	})
	if i < 0 {
		return nil
	}

	m := &metrics.PodMetrics{ObjectMeta: metricsMeta(pod.ObjectMeta), Window: sampleWindow}
	for _, c := range s.Pods[i].Containers {
		usage, sampledAt, ok := toResourceList(c.CPU, c.Memory)
		if !ok {
			continue
		}
		// The pod's timestamp is that of its oldest container sample.
		if m.Timestamp.IsZero() || sampledAt.Before(&m.Timestamp) {
			m.Timestamp = sampledAt
		}
		m.Containers = append(m.Containers, metrics.ContainerMetrics{Name: c.Name, Usage: usage})
	}

	if len(m.Containers) == 0 {
		return nil
	}
	return m
}

// toResourceList returns CPU and memory usage as quantities in the units of metrics-server.
func toResourceList(cpu *stats.CPUStats, memory *stats.MemoryStats) (use v1.ResourceList, at metav1.Time, ok bool) {
	if cpu == nil || cpu.UsageNanoCores == nil || memory == nil || memory.WorkingSetBytes == nil {
		return nil, at, false
	}
	return v1.ResourceList{
		v1.ResourceCPU:    *resource.NewScaledQuantity(int64(*cpu.UsageNanoCores), resource.Nano),
		v1.ResourceMemory: *resource.NewQuantity(int64(*memory.WorkingSetBytes), resource.BinarySI),
	}, cpu.Time, true
}

// metricsMeta returns the metadata for the NodeMetrics or PodMetrics of a node or pod.
func metricsMeta(of metav1.ObjectMeta) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: of.Namespace, Name: of.Name, Labels: of.Labels, CreationTimestamp: metav1.Now()}
}
