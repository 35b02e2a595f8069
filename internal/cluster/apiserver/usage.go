package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"

	"minato/internal/cluster/apiserver/metrics"
)

// kubeletSummaryTimeout limits how long one unreachable node delays a request for the metrics of all nodes.
const kubeletSummaryTimeout = 2 * time.Second

// metricsSource returns the source of metrics.k8s.io: the kubelets, reached through the API's own proxy.
func metricsSource(client kubernetes.Interface, inf informers.SharedInformerFactory) metrics.Source {
	summary := func(ctx context.Context, node string) (*stats.Summary, error) {
		ctx, cancel := context.WithTimeout(ctx, kubeletSummaryTimeout)
		defer cancel()
		data, err := client.CoreV1().RESTClient().Get().Resource("nodes").Name(node).SubResource("proxy").
			Suffix("stats/summary").DoRaw(ctx)
		if err != nil {
			return nil, fmt.Errorf("ask the kubelet of %s: %w", node, err)
		}
		answer := new(stats.Summary)
		return answer, json.Unmarshal(data, answer)
	}
	return metrics.Source{Nodes: inf.Core().V1().Nodes().Lister(), Pods: inf.Core().V1().Pods().Lister(), Summary: summary}
}
