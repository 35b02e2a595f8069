// Package installed asks the pods of a cluster in which minato is installed, joins their answers and prints them: for
// `status`, `show`, `diff`, `flows` and `doctor`, and for the lines of `explain` that need a node.
//
//	this package ── pods/exec ──► API server ──► kubelet ──► minato-agent --control ──► the pod's control socket
//
// So the API server checks the user's rights, and the pods open no port for it. A pod that cannot be asked reduces the
// answer, and never ends it. The package changes nothing in the cluster, and builds for every system.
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
	"time"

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

// Cluster is a cluster in which minato may be installed. Every command looks for the pods anew. Its methods may be
// called from any goroutine.
type Cluster struct {
	// Timeout is how long a pod may take to answer. Commands that read a whole kernel wait four times as long.
	Timeout time.Duration
	// ReadOverview reads who serves the jobs, also among other programs. If it is nil, only minato's pods are judged.
	ReadOverview func(context.Context, kubernetes.Interface) (report.Overview, error)

	rest         *rest.Config
	api          kubernetes.Interface
	namespace    string
	podTransport *http.Transport
	execDenied   sync.Map // the error of each namespace in which exec is not allowed, since the pods were listed
}

// Open returns the cluster of a kubeconfig's context; empty ones select those of kubectl. namespace is that of the
// agents, or empty to look for it. Open sends no request.
func Open(kubeconfig, context, namespace string) (*Cluster, error) {
	cfg, err := kube.UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}
	return New(cfg, namespace)
}

// New is Open for the settings of a client.
func New(cfg *rest.Config, namespace string) (*Cluster, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.QPS = -1 // the number of requests at a time is limited instead
	api, err := kube.NewCommandClient(cfg)
	if err != nil {
		return nil, err
	}
	c := &Cluster{Timeout: 15 * time.Second, rest: cfg, api: api, namespace: namespace}
	c.podTransport = &http.Transport{DialContext: c.dialPod, MaxIdleConns: maxParallelRequests, IdleConnTimeout: 30 * time.Second}
	return c, nil
}

// ParseNamespace checks the name of a namespace, which may be empty.
func ParseNamespace(name string) (string, error) {
	if name != "" && len(validation.IsDNS1123Label(name)) > 0 {
		return "", errors.New("must be the name of a namespace, such as minato-system")
	}
	return name, nil
}

// Close ends the processes that the Cluster has left running in pods for further questions.
func (c *Cluster) Close() { c.podTransport.CloseIdleConnections() }

// The workloads. Their pods have the label nameLabel with "minato-" before this name, and a container of this name.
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
	Class            string `json:"class,omitempty"` // of an Ingress pod
	Image            string `json:"image"`
	Ready            bool   `json:"ready"`
	Terminating      bool   `json:"terminating,omitempty"`
	NotRunningReason string `json:"notRunning,omitempty"` // why its container does not run, such as ImagePullBackOff

	createdAt   time.Time
	hostNetwork bool
	servesDNS   bool // the Service kube-dns selects it
}

func (p Pod) String() string { return "pod " + p.Namespace + "/" + p.Name }

// ErrNotInstalled means that the cluster has no pod of minato.
var ErrNotInstalled = errors.New("minato is not installed in this cluster")

// findPods lists the pods of minato: agents first, by node, and the newest pod of a node first. With node, it lists only
// those of this node. forbidden are the namespaces in which it may not look.
//
// Anybody who may create pods can give them minato's labels. So pods count only in the usual namespaces and in the one
// that the user names. If these have no agent, a single other namespace with agents in the host's network counts too.
func (c *Cluster) findPods(ctx context.Context, node string) (result []Pod, forbidden []string, err error) {
	c.execDenied.Clear()
	for _, namespace := range slices.Compact([]string{cmp.Or(c.namespace, kube.InstallNamespace), "kube-system"}) {
		listed, err := c.listPods(ctx, namespace)
		if apierrors.IsForbidden(err) {
			forbidden = append(forbidden, namespace)
		} else if err != nil {
			return nil, nil, err
		}
		result = append(result, listed...)
	}

	if c.namespace == "" && !slices.ContainsFunc(result, isAgent) {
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

// findInOtherNamespaces lists the pods of an installation in an unusual namespace.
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

// convertPod reports false for a pod that is not minato's, or that has ended and was replaced, as after an eviction.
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
	}

	for _, c := range pod.Status.Conditions {
		p.Ready = p.Ready || (c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue)
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			p.NotRunningReason = cmp.Or(c.Message, c.Reason, p.NotRunningReason)
		}
	}

	for _, c := range pod.Status.ContainerStatuses {
		switch s := c.State; {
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

// filter returns the elements that keep accepts.
func filter[T any](items []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(e T) bool { return !keep(e) })
}

// joinTruncated joins words with commas. It names only the first ones of a long list.
func joinTruncated(words []string) string {
	const maxNamed = 5
	if len(words) > maxNamed+1 {
		return fmt.Sprintf("%s and %d more", strings.Join(words[:maxNamed], ", "), len(words)-maxNamed)
	}
	return strings.Join(words, ", ")
}
