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

	rest      *rest.Config
	api       kubernetes.Interface
	namespace string
	pods      *http.Transport
	denied    sync.Map // the error of each namespace in which exec is not allowed, since the pods were listed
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
	c.pods = &http.Transport{DialContext: c.dial, MaxIdleConns: parallel, IdleConnTimeout: 30 * time.Second}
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
func (c *Cluster) Close() { c.pods.CloseIdleConnections() }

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

	created     time.Time
	hostNetwork bool
	servesDNS   bool // the Service kube-dns selects it
}

func (p Pod) String() string { return "pod " + p.Namespace + "/" + p.Name }

// ErrNotInstalled means that the cluster has no pod of minato.
var ErrNotInstalled = errors.New("minato is not installed in this cluster")

// find lists the pods of minato: agents first, by node, and the newest pod of a node first. With node, it lists only
// those of this node. forbidden are the namespaces in which it may not look.
//
// Anybody who may create pods can give them minato's labels. So pods count only in the usual namespaces and in the one
// that the user names. If these have no agent, a single other namespace with agents in the host's network counts too.
func (c *Cluster) find(ctx context.Context, node string) (all []Pod, forbidden []string, err error) {
	c.denied.Clear()
	for _, namespace := range slices.Compact([]string{cmp.Or(c.namespace, kube.InstallNamespace), "kube-system"}) {
		pods, err := c.list(ctx, namespace)
		if apierrors.IsForbidden(err) {
			forbidden = append(forbidden, namespace)
		} else if err != nil {
			return nil, nil, err
		}
		all = append(all, pods...)
	}

	if c.namespace == "" && !slices.ContainsFunc(all, isAgent) {
		more, err := c.findElsewhere(ctx)
		if err != nil {
			return nil, nil, err
		}
		all = append(all, more...)
	}

	if len(all) == 0 && len(forbidden) > 0 {
		return nil, nil, fmt.Errorf("this account may not list pods in namespace %s, so it cannot find minato; ask for the "+
			"permission `list pods` there, or name minato's namespace with --agent-namespace", strings.Join(forbidden, " and "))
	}
	if len(all) == 0 {
		return nil, nil, ErrNotInstalled
	}

	slices.SortFunc(all, func(a, b Pod) int {
		return cmp.Or(cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Class, b.Class), cmp.Compare(a.Node, b.Node),
			b.created.Compare(a.created), cmp.Compare(a.Name, b.Name))
	})

	all = where(all, func(p Pod) bool { return node == "" || p.Node == node })
	if len(all) == 0 {
		return nil, nil, fmt.Errorf("no pod of minato is on a node named %q; `minato status` lists the nodes", node)
	}
	return all, forbidden, nil
}

// findElsewhere lists the pods of an installation in an unusual namespace.
func (c *Cluster) findElsewhere(ctx context.Context) ([]Pod, error) {
	all, err := c.list(ctx, metav1.NamespaceAll)
	if err != nil && !apierrors.IsForbidden(err) {
		return nil, err
	}
	namespaces := map[string]bool{}
	for _, p := range where(all, func(p Pod) bool { return isAgent(p) && p.hostNetwork }) {
		namespaces[p.Namespace] = true
	}
	if len(namespaces) > 1 {
		return nil, fmt.Errorf("the namespaces %s all have agents; choose one with --agent-namespace",
			strings.Join(slices.Sorted(maps.Keys(namespaces)), ", "))
	}
	return where(all, func(p Pod) bool { return namespaces[p.Namespace] }), nil
}

func (c *Cluster) list(ctx context.Context, namespace string) (all []Pod, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.longTimeout())
	defer cancel()
	list, err := c.api.CoreV1().Pods(namespace).List(ctx,
		metav1.ListOptions{LabelSelector: nameLabel + " in (minato-agent,minato-dns,minato-ingress,minato-controller)"})
	if err != nil {
		return nil, fmt.Errorf("look for the pods of minato: %w", err)
	}
	for i := range list.Items {
		if p, ok := convert(&list.Items[i]); ok {
			all = append(all, p)
		}
	}
	return all, nil
}

// convert reports false for a pod that is not minato's, or that has ended and was replaced, as after an eviction.
func convert(o *corev1.Pod) (Pod, bool) {
	workload, named := strings.CutPrefix(o.Labels[nameLabel], "minato-")
	i := slices.IndexFunc(o.Spec.Containers, func(c corev1.Container) bool { return c.Name == workload })
	if !named || i < 0 || kube.IsPodFinished(o) {
		return Pod{}, false
	}

	p := Pod{
		Namespace:        o.Namespace,
		Name:             o.Name,
		Node:             o.Spec.NodeName,
		Workload:         workload,
		Class:            o.Labels["minato.io/class"],
		Image:            o.Spec.Containers[i].Image,
		Terminating:      o.DeletionTimestamp != nil,
		NotRunningReason: string(corev1.PodPending),
		created:          o.CreationTimestamp.Time,
		hostNetwork:      o.Spec.HostNetwork,
		servesDNS:        o.Labels[model.DNSLabel] == model.DNSLabelValue,
	}

	for _, c := range o.Status.Conditions {
		p.Ready = p.Ready || (c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue)
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			p.NotRunningReason = cmp.Or(c.Message, c.Reason, p.NotRunningReason)
		}
	}

	for _, c := range o.Status.ContainerStatuses {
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

// where returns the elements that keep accepts.
func where[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(e T) bool { return !keep(e) })
}

// few joins words with commas. It names only the first ones of a long list.
func few(words []string) string {
	const named = 5
	if len(words) > named+1 {
		return fmt.Sprintf("%s and %d more", strings.Join(words[:named], ", "), len(words)-named)
	}
	return strings.Join(words, ", ")
}
