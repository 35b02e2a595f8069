// Package installed queries the pods of a cluster in which minato is installed, and merges and prints their responses.
// It implements `status`, `show`, `diff`, `flows` and `doctor`, and the parts of `explain` that need a node's state.
//
//	this package ── pods/exec ──► API server ──► kubelet ──► minato-agent --control ──► the pod's control socket
//
// Because requests go through pods/exec, the API server checks the user's permissions and the pods need no open port.
// A pod that cannot be queried makes the result incomplete, but does not abort the command. The package changes
// nothing in the cluster, and builds on every operating system.
package installed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/source/kube"
)

// Cluster is a client for a cluster in which minato may be installed. It is safe for concurrent use.
type Cluster struct {
	// Timeout is how long a pod may take to respond. Commands that dump a node's kernel state wait four times as long.
	Timeout time.Duration
	// ObserveTimeout replaces Timeout in Observe, which is called every few seconds.
	ObserveTimeout time.Duration
	// IsNodeDown, if set, names the nodes whose pods are not asked, because each request would only time out.
	IsNodeDown func(node string) bool
	// ReadOverview reports which workloads serve each component, including third-party ones. If it is nil, only minato's
	// pods are checked.
	ReadOverview func(context.Context, kubernetes.Interface) (report.Overview, error)

	restConfig            *rest.Config
	api                   kubernetes.Interface
	agentNamespace        string
	podTransport          *http.Transport
	execDeniedByNamespace sync.Map                // the error if pods/exec is forbidden there; cleared by findPods
	observedPods          atomic.Pointer[podList] // the last list of Observe; all other methods list the pods anew
}

// Open returns the Cluster for a kubeconfig and context; empty values select kubectl's defaults. namespace is the
// agents' namespace, or empty to detect it. Open sends no request.
func Open(kubeconfig, context, namespace string) (*Cluster, error) {
	cfg, err := kube.UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}
	return New(cfg, namespace)
}

// New is like Open, but takes a client configuration.
func New(cfg *rest.Config, namespace string) (*Cluster, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = -1 // no client-side rate limit; maxParallelRequests bounds the load
	api, err := kube.NewCLIClient(cfg)
	if err != nil {
		return nil, err
	}

	c := &Cluster{
		Timeout:        15 * time.Second,
		ObserveTimeout: 2 * time.Second,
		restConfig:     cfg,
		api:            api,
		agentNamespace: namespace,
	}
	c.podTransport = &http.Transport{
		DialContext:     c.dialPod,
		MaxIdleConns:    maxIdleConnections,
		IdleConnTimeout: 30 * time.Second,
	}
	return c, nil
}

// ParseNamespace validates a namespace name. The empty name is accepted.
func ParseNamespace(name string) (string, error) {
	if name != "" && len(validation.IsDNS1123Label(name)) > 0 {
		return "", errors.New("must be the name of a namespace, such as minato-system")
	}
	return name, nil
}

// Close stops the exec processes that were kept running in pods for later requests.
func (c *Cluster) Close() { c.podTransport.CloseIdleConnections() }

// The names of minato's workloads. Each pod has a container with the workload's name, and the label
// app.kubernetes.io/name=minato-NAME.
const (
	WorkloadAgent      = "agent"
	WorkloadDNS        = "dns"
	WorkloadIngress    = "ingress"
	WorkloadController = "controller"

	nameLabel = "app.kubernetes.io/name"
)

// Pod is a pod of minato, as the API describes it.
type Pod struct {
	Namespace        string `json:"namespace"`
	Name             string `json:"name"`
	Node             string `json:"node"`
	Workload         string `json:"workload"`
	Class            string `json:"class,omitempty"` // IngressClass; only for Ingress pods
	Image            string `json:"image"`
	Ready            bool   `json:"ready"`
	Terminating      bool   `json:"terminating,omitempty"`
	NotRunningReason string `json:"notRunning,omitempty"` // such as ImagePullBackOff; empty if running

	createdAt        time.Time
	hostNetwork      bool
	servesDNS        bool   // selected by the kube-dns Service
	templateRevision string // identifies the pod template of a DaemonSet; empty for other pods
}

func (p Pod) String() string { return "pod " + p.Namespace + "/" + p.Name }

// ErrNotInstalled means that the cluster has no pod of minato.
var ErrNotInstalled = errors.New("minato is not installed in this cluster")

// findPods lists minato's pods, sorted by workload (agents first), class and node, and then newest first. If node is
// not empty, it returns only the pods on that node. forbidden lists the namespaces in which the account may not list
// pods.
//
// Anyone who can create pods can give them minato's labels, so only the default namespaces and the one that the user
// names are trusted. If those have no agent, a single other namespace with hostNetwork agents is accepted too.
func (c *Cluster) findPods(ctx context.Context, node string) (result []Pod, forbidden []string, err error) {
	c.execDeniedByNamespace.Clear()
	for _, namespace := range slices.Compact([]string{cmp.Or(c.agentNamespace, kube.InstallNamespace), "kube-system"}) {
		listed, err := c.listPods(ctx, namespace)
		if apierrors.IsForbidden(err) {
			forbidden = append(forbidden, namespace)
		} else if err != nil {
			return nil, nil, err
		}
		result = append(result, listed...)
	}

	if c.agentNamespace == "" && !slices.ContainsFunc(result, isAgent) {
		elsewhere, err := c.findInOtherNamespaces(ctx)
		if err != nil {
			return nil, nil, err
		}
		result = append(result, elsewhere...)
	}

	if len(result) == 0 && len(forbidden) > 0 {
		return nil, nil, fmt.Errorf("this account may not list pods in namespace %s, so it cannot find minato; ask for the "+
			"permission `list pods` there, or name minato's namespace with --agent-namespace", strings.Join(forbidden, " and "))
	}
	if len(result) == 0 {
		return nil, nil, ErrNotInstalled
	}

	slices.SortFunc(result, func(a, b Pod) int {
		return cmp.Or(cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Class, b.Class), cmp.Compare(a.Node, b.Node),
			b.createdAt.Compare(a.createdAt), cmp.Compare(a.Name, b.Name))
	})

	result = filter(result, func(p Pod) bool { return node == "" || p.Node == node })
	if len(result) == 0 {
		return nil, nil, fmt.Errorf("no pod of minato is on a node named %q; `minato status` lists the nodes", node)
	}
	return result, forbidden, nil
}

// findInOtherNamespaces lists the pods of an installation outside the default namespaces. It fails if more than one
// namespace has hostNetwork agents.
func (c *Cluster) findInOtherNamespaces(ctx context.Context) ([]Pod, error) {
	pods, err := c.listPods(ctx, metav1.NamespaceAll)
	if err != nil && !apierrors.IsForbidden(err) {
		return nil, err
	}

	namespaces := map[string]bool{}
	for _, p := range filter(pods, func(p Pod) bool { return isAgent(p) && p.hostNetwork }) {
		namespaces[p.Namespace] = true
	}
	if len(namespaces) > 1 {
		return nil, fmt.Errorf("the namespaces %s all have agents; choose one with --agent-namespace",
			strings.Join(slices.Sorted(maps.Keys(namespaces)), ", "))
	}
	return filter(pods, func(p Pod) bool { return namespaces[p.Namespace] }), nil
}

func (c *Cluster) listPods(ctx context.Context, namespace string) (pods []Pod, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.longTimeout())
	defer cancel()

	list, err := c.api.CoreV1().Pods(namespace).List(ctx,
		metav1.ListOptions{LabelSelector: nameLabel + " in (minato-agent,minato-dns,minato-ingress,minato-controller)"})
	if err != nil {
		return nil, fmt.Errorf("look for the pods of minato: %w", err)
	}

	for i := range list.Items {
		if p, ok := convertPod(&list.Items[i]); ok {
			pods = append(pods, p)
		}
	}
	return pods, nil
}

// convertPod converts an API pod to a Pod. It returns false if the pod is not minato's or has finished, for example
// after an eviction.
func convertPod(pod *corev1.Pod) (Pod, bool) {
	workload, hasPrefix := strings.CutPrefix(pod.Labels[nameLabel], "minato-")
	i := slices.IndexFunc(pod.Spec.Containers, func(c corev1.Container) bool { return c.Name == workload })
	if !hasPrefix || i < 0 || kube.IsPodFinished(pod) {
		return Pod{}, false
	}

	p := Pod{
		Namespace:        pod.Namespace,
		Name:             pod.Name,
		Node:             pod.Spec.NodeName,
		Workload:         workload,
		Class:            pod.Labels["minato.io/class"],
		Image:            pod.Spec.Containers[i].Image,
		Terminating:      pod.DeletionTimestamp != nil,
		NotRunningReason: string(corev1.PodPending),
		createdAt:        pod.CreationTimestamp.Time,
		hostNetwork:      pod.Spec.HostNetwork,
		servesDNS:        pod.Labels[model.DNSLabel] == model.DNSLabelValue,
		templateRevision: pod.Labels[appsv1.ControllerRevisionHashLabelKey],
	}

	// Replace "Pending" with a more specific reason: first from the scheduler, then from the container's state.
	for _, c := range pod.Status.Conditions {
		p.Ready = p.Ready || (c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue)
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			p.NotRunningReason = cmp.Or(c.Message, c.Reason, p.NotRunningReason)
		}
	}

	for _, c := range pod.Status.ContainerStatuses {
		s := c.State
		switch {
		case c.Name != workload:
		case s.Running != nil:
			p.NotRunningReason = ""
		case s.Waiting != nil:
			p.NotRunningReason = cmp.Or(s.Waiting.Reason, p.NotRunningReason)
		case s.Terminated != nil:
			p.NotRunningReason = fmt.Sprintf("%s, exit code %d", s.Terminated.Reason, s.Terminated.ExitCode)
		}
	}
	return p, true
}

func isAgent(p Pod) bool { return p.Workload == WorkloadAgent }

// filter returns a copy of items with only the elements for which keep returns true.
func filter[T any](items []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(e T) bool { return !keep(e) })
}

// joinTruncated joins words with commas. A long list is cut short with "and N more".
func joinTruncated(words []string) string {
	const maxNamed = 5
	if len(words) > maxNamed+1 {
		return fmt.Sprintf("%s and %d more", strings.Join(words[:maxNamed], ", "), len(words)-maxNamed)
	}
	return strings.Join(words, ", ")
}
