//go:build linux

package server

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
)

// measuredPods is a node with one pod of one container. All of them use 2 seconds of CPU and 3 bytes.
type measuredPods struct{}

func (measuredPods) Pod(string, string) (*v1.Pod, bool) { return nil, false }

func (measuredPods) Pods() []*v1.Pod {
	return []*v1.Pod{{ObjectMeta: metav1.ObjectMeta{Name: "web", Namespace: "ns"},
		Status: v1.PodStatus{ContainerStatuses: []v1.ContainerStatus{{
			Name: "c", Image: "nginx:1", ContainerID: "containerd://1f", State: v1.ContainerState{Running: &v1.ContainerStateRunning{}}}}}}}
}

func (measuredPods) Summary() stats.Summary {
	seconds, bytes := uint64(2e9), uint64(3)
	cpu, memory := &stats.CPUStats{UsageCoreNanoSeconds: &seconds}, &stats.MemoryStats{WorkingSetBytes: &bytes}
	start := metav1.NewTime(time.Unix(7, 0))
	return stats.Summary{Node: stats.NodeStats{CPU: cpu, Memory: memory}, Pods: []stats.PodStats{{
		PodRef: stats.PodReference{Name: "web", Namespace: "ns"}, CPU: cpu, Memory: memory,
		Containers: []stats.ContainerStats{{Name: "c", StartTime: start, CPU: cpu, Memory: memory}},
	}}}
}

func TestResourceMetricsHaveTheNamesThatMetricsServerReads(t *testing.T) {
	w := httptest.NewRecorder()
	Server{Pods: measuredPods{}}.resourceMetricsHandler().ServeHTTP(w,
		httptest.NewRequest("GET", "/metrics/resource", nil))
	for _, want := range []string{
		"node_cpu_usage_seconds_total 2", "node_memory_working_set_bytes 3",
		`pod_cpu_usage_seconds_total{namespace="ns",pod="web"} 2`,
		`pod_memory_working_set_bytes{namespace="ns",pod="web"} 3`,
		`container_cpu_usage_seconds_total{container="c",namespace="ns",pod="web"} 2`,
		`container_memory_working_set_bytes{container="c",namespace="ns",pod="web"} 3`,
		`container_start_time_seconds{container="c",namespace="ns",pod="web"} 7`, "resource_scrape_error 0",
	} {
		if !strings.Contains(w.Body.String(), "\n"+want) {
			t.Errorf("%q is missing in\n%s", want, w.Body)
		}
	}
}

func TestContainerMetricsHaveTheLabelsThatPrometheusRulesSelect(t *testing.T) {
	w := httptest.NewRecorder()
	Server{Pods: measuredPods{}}.cadvisorMetricsHandler().ServeHTTP(w,
		httptest.NewRequest("GET", "/metrics/cadvisor", nil))
	for _, want := range []string{
		`container_cpu_usage_seconds_total{container="c",cpu="total",image="nginx:1",name="1f",namespace="ns",pod="web"} 2`,
		`container_memory_working_set_bytes{container="c",image="nginx:1",name="1f",namespace="ns",pod="web"} 3`,
	} {
		if !strings.Contains(w.Body.String(), "\n"+want) {
			t.Errorf("%q is missing in\n%s", want, w.Body)
		}
	}
}
