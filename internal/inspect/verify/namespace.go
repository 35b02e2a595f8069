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
	resourceName     = "minato-verify"    // name of the Lease and the ServiceAccount, and prefix of the namespace
	verifyLabel      = "minato.io/verify" // its value is "true" on a namespace, and the pod's name on a pod
	podSecurityLabel = "pod-security.kubernetes.io/enforce"

	// Each run renews a Lease in its namespace. Another run deletes the namespace if the Lease does not change within
	// leaseTimeout. It compares resource versions, so clock skew does not matter.
	leaseRenewInterval = 2 * time.Second
	leaseTimeout       = 10 * time.Second

	pollInterval  = 200 * time.Millisecond
	deleteTimeout = 40 * time.Second
)

// namespace is the temporary namespace that holds all objects of a run.
type namespace struct {
	api                 kubernetes.Interface
	name                string
	logf                func(format string, args ...any)
	stop                context.CancelFunc // stops the background goroutines; nil if there is nothing to delete
	abandonedNamespaces chan []string      // receives the result of deleteAbandoned
}

func newNamespace(api kubernetes.Interface, logf func(string, ...any)) *namespace {
	return &namespace{
		api:                 api,
		name:                resourceName + "-" + rand.String(5),
		logf:                logf,
		abandonedNamespaces: make(chan []string, 1),
	}
}

// create creates the namespace and its Lease. In the background, it renews the Lease and cleans up after killed runs.
func (n *namespace) create(ctx context.Context) error {
	// Do not let Ctrl-C cancel the request: the API server could still create the namespace after the cleanup has run.
	background := context.WithoutCancel(ctx)
	object := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name:   n.name,
		Labels: map[string]string{verifyLabel: "true", podSecurityLabel: "privileged"}, // allow hostNetwork pods
	}}

	_, err := n.api.CoreV1().Namespaces().Create(background, object, metav1.CreateOptions{})
	// If the cluster forbids privileged namespaces, retry without the label. At worst, the hostNetwork probes are skipped.
	if isRejected(err) {
		delete(object.Labels, podSecurityLabel)
		_, err = n.api.CoreV1().Namespaces().Create(background, object, metav1.CreateOptions{})
	}
	if err != nil {
		return fmt.Errorf("create a namespace: %w", err)
	}

	background, n.stop = context.WithCancel(background)
	go func() { n.abandonedNamespaces <- n.deleteAbandoned(background) }()

	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: resourceName}}
	if _, err := n.api.CoordinationV1().Leases(n.name).Create(ctx, lease, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a Lease: %w", err)
	}

	go wait.UntilWithContext(background, n.renewLease, leaseRenewInterval)
	return nil
}

// isRejected reports whether the API server rejected a request because of the cluster's rules. Admission policies and
// webhooks may use any of these status codes.
func isRejected(err error) bool {
	return apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err)
}

func (n *namespace) renewLease(ctx context.Context) {
	patch := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, time.Now().UTC().Format(metav1.RFC3339Micro))
	// Errors are ignored, because the next renewal follows soon.
	_, _ = n.api.CoordinationV1().Leases(n.name).Patch(ctx, resourceName, types.MergePatchType,
		patch, metav1.PatchOptions{})
}

// deleteAbandoned deletes the namespaces left behind by killed runs, and returns their names.
func (n *namespace) deleteAbandoned(ctx context.Context) (deleted []string) {
	list, err := n.api.CoreV1().Namespaces().List(ctx, metav1.ListOptions{LabelSelector: verifyLabel + "=true"})
	if err != nil {
		return nil // best effort; the next run tries again
	}

	// A run that is still alive keeps renewing its Lease. So a namespace is abandoned if its Lease does not change within
	// leaseTimeout.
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
		now, ok := n.leaseVersion(ctx, name)
		if !ok || now != before {
			continue
		}
		if err := n.startDeletion(ctx, name); err == nil {
			deleted = append(deleted, name)
		}
	}
	return deleted
}

// leaseVersion returns the resource version of the Lease in the named namespace, or "" if there is none. known is false
// if it could not be read.
func (n *namespace) leaseVersion(ctx context.Context, name string) (version string, known bool) {
	lease, err := n.api.CoordinationV1().Leases(name).Get(ctx, resourceName, metav1.GetOptions{})
	if err != nil {
		return "", apierrors.IsNotFound(err)
	}
	return lease.ResourceVersion, true
}

// startDeletion requests the deletion of the named namespace and its pods, without waiting.
func (n *namespace) startDeletion(ctx context.Context, name string) error {
	err := n.api.CoreV1().Namespaces().Delete(ctx, name, metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return err
	}
	// Delete the pods now to save time. The namespace controller would wait five seconds before it deletes them.
	_ = n.api.CoreV1().Pods(name).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	return nil
}

// deleteAndWait deletes the namespace, and waits up to deleteTimeout for it and any abandoned ones to disappear.
func (n *namespace) deleteAndWait(ctx context.Context) error {
	if n.stop == nil {
		return nil
	}
	defer func() {
		n.stop()
		n.stop = nil
	}()
	// This function waits for deleteAbandoned below. Interrupt that on Ctrl-C, and when deleteTimeout expires.
	defer context.AfterFunc(ctx, n.stop)()

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deleteTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, n.stop)()

	n.logf("deleting the namespace %s", n.name)
	if err := n.startDeletion(ctx, n.name); err != nil {
		return fmt.Errorf("delete the namespace %s: %w; the next run deletes it", n.name, err)
	}

	abandoned := <-n.abandonedNamespaces
	for _, name := range abandoned {
		n.logf("deleting the namespace %s, which an earlier run has left", name)
	}

	for _, name := range append(abandoned, n.name) {
		err := wait.PollUntilContextCancel(ctx, pollInterval, true, func(ctx context.Context) (bool, error) {
			_, err := n.api.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
			return apierrors.IsNotFound(err), nil
		})
		if err != nil {
			n.logf("the namespace %s is still terminating; `kubectl describe namespace %[1]s` says why", name)
		}
	}
	return nil
}
