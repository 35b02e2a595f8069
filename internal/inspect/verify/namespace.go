package verify

import (
	"context"
	"fmt"
	"strings"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"

	"minato/internal/sys/wake"
)

const (
	resourceName     = "minato-verify"    // of the Lease and the account, and the prefix of namespaces
	verifyLabel      = "minato.io/verify" // on namespaces; on pods, its value is the pod's name
	podSecurityLabel = "pod-security.kubernetes.io/enforce"

	// A run renews a Lease in its namespace. Another run deletes a namespace whose Lease does not change while it looks
	// on, so the clocks of the machines do not matter.
	leaseRenewInterval = 2 * time.Second
	leaseTimeout       = 10 * time.Second

	pollInterval  = 200 * time.Millisecond
	deleteTimeout = 40 * time.Second
)

// namespace holds all objects of a run.
type namespace struct {
	api       kubernetes.Interface
	name      string
	logf      func(format string, args ...any)
	stop      context.CancelFunc // ends renew and sweep; nil if there is nothing to delete
	abandoned chan []string      // gets the namespaces that sweep has deleted
}

func newNamespace(api kubernetes.Interface, logf func(string, ...any)) *namespace {
	return &namespace{api: api, name: resourceName + "-" + rand.String(5), logf: logf, abandoned: make(chan []string, 1)}
}

func (n *namespace) create(ctx context.Context) error {
	// If Ctrl-C ended the request, the namespace could appear after its deletion.
	background := context.WithoutCancel(ctx)
	object := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name:   n.name,
		Labels: map[string]string{verifyLabel: "true", podSecurityLabel: "privileged"},
	}} // for the host network

	_, err := n.api.CoreV1().Namespaces().Create(background, object, metav1.CreateOptions{})
	if isRejected(err) {
		delete(object.Labels, podSecurityLabel)
		_, err = n.api.CoreV1().Namespaces().Create(background, object, metav1.CreateOptions{})
	}
	if err != nil {
		return fmt.Errorf("create a namespace: %w", err)
	}

	background, n.stop = context.WithCancel(background)
	go func() { n.abandoned <- n.deleteAbandoned(background) }()
	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: resourceName}}
	if _, err := n.api.CoordinationV1().Leases(n.name).Create(ctx, lease, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a Lease: %w", err)
	}

	go wait.UntilWithContext(background, n.renewLease, leaseRenewInterval)
	return nil
}

// isRejected reports whether the cluster's rules forbid an object. Policies and webhooks choose among these codes.
func isRejected(err error) bool {
	return apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err)
}

func (n *namespace) renewLease(ctx context.Context) {
	patch := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, time.Now().UTC().Format(metav1.RFC3339Micro))
	// After an error, the next renewal follows soon.
	_, _ = n.api.CoordinationV1().Leases(n.name).Patch(ctx, resourceName, types.MergePatchType, patch, metav1.PatchOptions{})
}

// deleteAbandoned deletes the namespaces of runs that were killed, and returns their names.
func (n *namespace) deleteAbandoned(ctx context.Context) (deleted []string) {
	list, err := n.api.CoreV1().Namespaces().List(ctx, metav1.ListOptions{LabelSelector: verifyLabel + "=true"})
	if err != nil {
		return nil // this run works without it, and the next one looks again
	}

	versions := map[string]string{}
	for _, other := range list.Items {
		if other.Name != n.name && other.DeletionTimestamp == nil && strings.HasPrefix(other.Name, resourceName+"-") {
			if v, ok := n.leaseVersion(ctx, other.Name); ok {
				versions[other.Name] = v
			}
		}
	}

	if len(versions) == 0 || wake.Sleep(ctx, leaseTimeout) != nil {
		return nil
	}

	for name, before := range versions {
		if now, ok := n.leaseVersion(ctx, name); ok && now == before && n.startDeletion(ctx, name) == nil {
			deleted = append(deleted, name)
		}
	}
	return deleted
}

// leaseVersion returns the resource version of a run's Lease, which is empty if there is no Lease.
func (n *namespace) leaseVersion(ctx context.Context, name string) (version string, known bool) {
	lease, err := n.api.CoordinationV1().Leases(name).Get(ctx, resourceName, metav1.GetOptions{})
	if err != nil {
		return "", apierrors.IsNotFound(err)
	}
	return lease.ResourceVersion, true
}

func (n *namespace) startDeletion(ctx context.Context, name string) error {
	err := n.api.CoreV1().Namespaces().Delete(ctx, name, metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return err
	}
	// This only saves time: the namespace controller starts after five seconds, and would then wait for the pods.
	_ = n.api.CoreV1().Pods(name).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	return nil
}

// deleteAndWait deletes the namespace, and waits until it is gone.
func (n *namespace) deleteAndWait(ctx context.Context) error {
	if n.stop == nil {
		return nil
	}
	defer func() { n.stop(); n.stop = nil }()
	defer context.AfterFunc(ctx, n.stop)() // after Ctrl-C, do not wait for the sweep

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deleteTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, n.stop)()

	n.logf("deleting the namespace %s", n.name)
	if err := n.startDeletion(ctx, n.name); err != nil {
		return fmt.Errorf("delete the namespace %s: %w; the next run deletes it", n.name, err)
	}

	abandoned := <-n.abandoned
	for _, name := range abandoned {
		n.logf("deleting the namespace %s, which an earlier run has left", name)
	}

	for _, name := range append(abandoned, n.name) {
		if wait.PollUntilContextCancel(ctx, pollInterval, true, func(ctx context.Context) (bool, error) {
			_, err := n.api.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
			return apierrors.IsNotFound(err), nil
		}) != nil {
			n.logf("the namespace %s is still terminating; `kubectl describe namespace %[1]s` says why", name)
		}
	}
	return nil
}
