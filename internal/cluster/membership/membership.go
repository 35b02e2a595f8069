// Package membership updates the Kubernetes API when a node joins or leaves a single-machine cluster. It drains nodes
// with the library behind `kubectl drain`.
package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	storagehelpers "k8s.io/component-helpers/storage/volume"
	"k8s.io/kubectl/pkg/drain"
)

// API is a client for a cluster's API server, with full permissions.
type API struct{ Client kubernetes.Interface }

// Connect returns an API for the cluster in a kubeconfig file.
func Connect(kubeconfig string) (API, error) {
	cfg, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return API{}, fmt.Errorf("read the kubeconfig: %w", err)
	}
	cfg.QPS = -1 // no rate limit, because a drain polls every pod
	client, err := kubernetes.NewForConfig(cfg)
	return API{client}, err
}

// ValidateNewNode returns an error if a Node with this name already exists, or if a LoadBalancer Service has one of the
// addresses.
func (a API) ValidateNewNode(ctx context.Context, node string, addrs []netip.Addr) error {
	_, err := a.Client.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
	if err == nil {
		return fmt.Errorf("the API already has a Node %s; choose another name, or run `kubectl delete node %[1]s`", node)
	}
	if !apierrors.IsNotFound(err) {
		return fmt.Errorf("look for the Node: %w", err)
	}

	services, err := a.Client.CoreV1().Services("").List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list the Services: %w", err)
	}

	for _, s := range services.Items {
		for _, in := range s.Status.LoadBalancer.Ingress {
			if addr, _ := netip.ParseAddr(in.IP); slices.Contains(addrs, addr) {
				return fmt.Errorf("%s belongs to Service %s/%s; give node %s another address, as NAME=ADDRESS", addr,
					s.Namespace, s.Name, node)
			}
		}
	}
	return nil
}

// DrainOptions configures Drain.
type DrainOptions struct {
	Node            string
	RemainingNodes  []string
	Force           bool // also delete static pods, pods without a controller, and pods with emptyDir volumes
	NodeUnreachable bool // don't wait for the kubelet to confirm that pods have terminated
	Timeout         time.Duration
	Out             io.Writer // must be safe for concurrent use
}

// Drain cordons a node and evicts its pods, except DaemonSet pods and static pods. It first checks whether data would
// be lost, and changes nothing in that case.
func (a API) Drain(ctx context.Context, opts DrainOptions) error {
	helper := &drain.Helper{
		Ctx:                  ctx,
		Client:               a.Client,
		IgnoreAllDaemonSets:  true,
		GracePeriodSeconds:   -1, // use each pod's own grace period
		Timeout:              opts.Timeout,
		EvictErrorRetryDelay: time.Second,
		Out:                  opts.Out,
		ErrOut:               opts.Out,
	}

	node, err := a.Client.CoreV1().Nodes().Get(ctx, opts.Node, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		// The user has already deleted the Node. Use a cordoned stand-in, so that its pods are still evicted.
		node = &v1.Node{
			ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{v1.LabelHostname: opts.Node}},
			Spec:       v1.NodeSpec{Unschedulable: true},
		}
		err = nil
	}
	if err != nil {
		return fmt.Errorf("read the Node: %w", err)
	}

	// Check for data loss before changing anything.
	if err := a.checkVolumes(ctx, opts, node); err != nil {
		return err
	}
	if _, err := a.podsToEvict(helper, opts); err != nil {
		return err
	}

	if err := drain.RunCordonOrUncordon(helper, node, true); err != nil {
		return fmt.Errorf("cordon node %s: %w", opts.Node, err)
	}

	pods, err := a.podsToEvict(helper, opts) // list again: pods may have been scheduled before the cordon
	// An unreachable kubelet never confirms a deletion, so stop waiting for each pod soon after evicting it.
	if opts.NodeUnreachable {
		helper.SkipWaitForDeleteTimeoutSeconds = 1
		helper.GracePeriodSeconds = 1 // the timeout above starts only after the grace period
	}
	if err == nil {
		err = helper.DeleteOrEvictPods(pods)
	}

	// Check again, because a volume may have been created during the drain.
	err = cmp.Or(err, a.checkVolumes(ctx, opts, node))
	if err != nil {
		return fmt.Errorf("node %s is not drained, and stays cordoned; repeat the command, or run "+
			"`kubectl uncordon %[1]s`: %w", opts.Node, err)
	}
	return nil
}

// podsToEvict returns the pods to evict from the node. Without opts.Force, it fails if a pod or its data would be lost.
// It writes its own error for that, because the drain library's errors refer to kubectl's flags.
func (a API) podsToEvict(helper *drain.Helper, opts DrainOptions) ([]v1.Pod, error) {
	type allow struct{ unmanaged, emptyDir bool }
	evictable := func(allowed allow) ([]v1.Pod, error) {
		trial := *helper
		trial.Force = allowed.unmanaged
		trial.DeleteEmptyDirData = allowed.emptyDir
		list, errs := trial.GetPodsForDeletion(opts.Node)
		// errs also names the pods that the options exclude. So it is a real failure only if the options exclude none.
		if list == nil || (allowed.unmanaged && allowed.emptyDir && len(errs) > 0) {
			return nil, fmt.Errorf("list the pods: %w", errors.Join(errs...))
		}
		return list.Pods(), nil
	}

	pods, err := evictable(allow{unmanaged: true, emptyDir: true})
	if err != nil || opts.Force {
		return pods, err
	}

	// Ask the library twice more, forbidding one kind of loss each time. The pods that drop out would suffer that loss.
	withController, controlledErr := evictable(allow{emptyDir: true})
	withoutEmptyDir, statelessErr := evictable(allow{unmanaged: true})
	onNode, listErr := a.listPodsOnNode(helper.Ctx, opts.Node)
	if err := cmp.Or(controlledErr, statelessErr, listErr); err != nil {
		return nil, err
	}

	var lost []string
	var checked []v1.Pod // omits pods that were created or deleted between the list calls
	for _, p := range onNode {
		isIn := func(list []v1.Pod) bool {
			return slices.ContainsFunc(list, func(other v1.Pod) bool { return other.UID == p.UID })
		}

		name := p.Namespace + "/" + p.Name
		if _, static := p.Annotations[v1.MirrorPodAnnotationKey]; static {
			lost = append(lost, "the manifest of the static pod "+name)
		}
		if !isIn(pods) {
			continue
		}

		checked = append(checked, p)
		if !isIn(withController) {
			lost = append(lost, "a pod with no controller: "+name)
		}
		if !isIn(withoutEmptyDir) {
			lost = append(lost, "a pod with emptyDir volumes: "+name)
		}
	}

	slices.Sort(lost)
	if len(lost) > 0 {
		return nil, fmt.Errorf("node %s has pods or data that would be lost; to delete them, add --force:\n  %s", opts.Node,
			strings.Join(lost, "\n  "))
	}
	return checked, nil
}

// checkVolumes returns an error if a persistent volume can be used on the node, but on none of the remaining nodes.
func (a API) checkVolumes(ctx context.Context, opts DrainOptions, node *v1.Node) error {
	volumes, err := a.Client.CoreV1().PersistentVolumes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list the persistent volumes: %w", err)
	}

	nodes, err := a.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list the Nodes: %w", err)
	}

	remaining := slices.DeleteFunc(nodes.Items, func(n v1.Node) bool {
		return !slices.Contains(opts.RemainingNodes, n.Name)
	})
	var stranded []string
	for _, pv := range volumes.Items {
		fits := func(n v1.Node) bool { return storagehelpers.CheckNodeAffinity(&pv, n.Labels) == nil }
		if !fits(*node) || slices.ContainsFunc(remaining, fits) {
			continue
		}

		if claim := pv.Spec.ClaimRef; claim != nil && pv.Status.Phase != v1.VolumeReleased {
			stranded = append(stranded, "claim "+claim.Namespace+"/"+claim.Name)
		} else {
			stranded = append(stranded, "PersistentVolume "+pv.Name)
		}
	}

	if len(stranded) > 0 {
		return fmt.Errorf("node %s has persistent volumes that no other node can use; save their data, and delete "+
			"them first: %s", opts.Node, strings.Join(stranded, ", "))
	}
	return nil
}

func (a API) listPodsOnNode(ctx context.Context, node string) ([]v1.Pod, error) {
	list, err := a.Client.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=" + node})
	if err != nil {
		return nil, fmt.Errorf("list the pods: %w", err)
	}
	return list.Items, nil
}

// DeleteNode deletes the Node, its Lease and its pods. The node's kubelet and containers must have stopped. It deletes
// the pods itself, because the controllers would take a minute to do so.
func (a API) DeleteNode(ctx context.Context, node string) error {
	immediately := *metav1.NewDeleteOptions(0)
	errs := []error{ // delete the Node first, so that DaemonSets do not recreate their pods on it
		a.Client.CoreV1().Nodes().Delete(ctx, node, immediately),
		a.Client.CoordinationV1().Leases(v1.NamespaceNodeLease).Delete(ctx, node, immediately),
	}

	pods, err := a.listPodsOnNode(ctx, node)
	for _, p := range pods {
		errs = append(errs, a.Client.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, immediately))
	}

	errs = slices.DeleteFunc(errs, apierrors.IsNotFound)
	return errors.Join(append(errs, err)...)
}
