//go:build linux

package server

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	v1 "k8s.io/api/core/v1"
	"k8s.io/component-base/metrics"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	resourcemetrics "k8s.io/kubernetes/pkg/kubelet/metrics/collectors"
)

// serveSummary serves the resource usage of the node and its pods as JSON.
func (s Server) serveSummary(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	// An error means that the client has disconnected.
	json.NewEncoder(w).Encode(s.Pods.Summary())
}

// metricsHandler serves the kubelet's own metrics under their upstream names (pkg/kubelet/metrics), along with the Go
// runtime and process metrics.
func (s Server) metricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	registerGauge := func(name, help string, count func(*v1.Pod) int) {
		sumOverPods := func() float64 {
			var sum float64
			for _, pod := range s.Pods.Pods() {
				sum += float64(count(pod))
			}
			return sum
		}
		registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, sumOverPods))
	}

	registerGauge("kubelet_running_pods", "Number of pods that have a running container.",
		func(pod *v1.Pod) int { return min(1, len(RunningContainers(pod))) })
	registerGauge("kubelet_running_containers", "Number of containers that run.",
		func(pod *v1.Pod) int { return len(RunningContainers(pod)) })
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
}

// RunningContainers returns the statuses of a pod's running init, regular and ephemeral containers.
func RunningContainers(pod *v1.Pod) (running []*v1.ContainerStatus) {
	statusLists := [][]v1.ContainerStatus{
		pod.Status.InitContainerStatuses,
		pod.Status.ContainerStatuses,
		pod.Status.EphemeralContainerStatuses,
	}
	for _, list := range statusLists {
		for i := range list {
			if list[i].State.Running != nil {
				running = append(running, &list[i])
			}
		}
	}
	return running
}

// resourceMetricsHandler serves the stats summary in Prometheus format, under the names that metrics-server reads.
func (s Server) resourceMetricsHandler() http.Handler {
	registry := metrics.NewKubeRegistry()
	registry.CustomMustRegister(resourcemetrics.NewResourceMetricsCollector(summaryProvider{s.Pods}))
	return metrics.HandlerFor(registry, metrics.HandlerOpts{})
}

// summaryProvider adapts Pods to the interface from which upstream's resource metrics collector reads.
type summaryProvider struct{ Pods }

func (s summaryProvider) Get(context.Context, bool) (*stats.Summary, error) {
	summary := s.Summary()
	return &summary, nil
}

func (s summaryProvider) GetCPUAndMemoryStats(ctx context.Context) (*stats.Summary, error) {
	return s.Get(ctx, false)
}

// cadvisorMetricsHandler serves the CPU and memory usage of containers as the upstream kubelet does at
// /metrics/cadvisor. Prometheus rules and dashboards depend on these names and labels.
func (s Server) cadvisorMetricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(containerCollector{s.Pods})
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
}

// containerCollector is a prometheus.Collector for the CPU and memory usage of running containers.
type containerCollector struct{ Pods }

var (
	containerLabels  = []string{"namespace", "pod", "container", "image", "name"}
	containerCPUDesc = prometheus.NewDesc("container_cpu_usage_seconds_total", "CPU time that the container has used.",
		containerLabels, prometheus.Labels{"cpu": "total"})
	containerMemoryDesc = prometheus.NewDesc("container_memory_working_set_bytes",
		"Memory of the container, without what the kernel can free.", containerLabels, nil)
)

func (containerCollector) Describe(descriptions chan<- *prometheus.Desc) {
	descriptions <- containerCPUDesc
	descriptions <- containerMemoryDesc
}

// Collect reports the usage of each running container. The usage comes from the stats summary, and the image and ID for
// the labels come from the pod's status.
func (c containerCollector) Collect(samples chan<- prometheus.Metric) {
	type containerKey struct{ namespace, pod, container string }
	running := map[containerKey]*v1.ContainerStatus{}
	for _, pod := range c.Pods.Pods() {
		for _, status := range RunningContainers(pod) {
			running[containerKey{pod.Namespace, pod.Name, status.Name}] = status
		}
	}

	for _, pod := range c.Summary().Pods {
		for _, usage := range pod.Containers {
			status := running[containerKey{pod.PodRef.Namespace, pod.PodRef.Name, usage.Name}]
			if status == nil {
				continue
			}

			_, id, _ := strings.Cut(status.ContainerID, "://")
			labels := []string{pod.PodRef.Namespace, pod.PodRef.Name, usage.Name, status.Image, id}
			samples <- prometheus.MustNewConstMetric(containerCPUDesc, prometheus.CounterValue,
				float64(*usage.CPU.UsageCoreNanoSeconds)/1e9, labels...)
			samples <- prometheus.MustNewConstMetric(containerMemoryDesc, prometheus.GaugeValue,
				float64(*usage.Memory.WorkingSetBytes), labels...)
		}
	}
}
