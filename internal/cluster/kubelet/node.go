//go:build linux

package kubelet

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	goruntime "runtime"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	v1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	informers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/retry"
	"k8s.io/component-helpers/apimachinery/lease"
	nodeutil "k8s.io/component-helpers/node/util"
	internalapi "k8s.io/cri-api/pkg/apis"
	"k8s.io/utils/clock"

	"minato/internal/sys/wake"
)

const nodeSyncInterval = 10 * time.Second

// nodeUpdater keeps the Node and its Lease up to date.
type nodeUpdater struct {
	client          kubernetes.Interface
	runtime         internalapi.RuntimeService
	images          internalapi.ImageManagerService
	recorder        *recorder
	log             *slog.Logger
	name            string
	addresses       []netip.Addr
	podCIDRs        []string
	labels          map[string]string
	capacity        v1.ResourceList
	leaseInterval   time.Duration
	hasDiskPressure func() bool

	registered   chan struct{}           // closed when the status was first written
	lastWritten  atomic.Pointer[v1.Node] // the Node as of the last successful sync
	shuttingDown atomic.Bool             // see Kubelet.SetShuttingDown
	needsSync    wake.Signal
}

func newNodeUpdater(cfg Config, capacity v1.ResourceList, recorder *recorder) *nodeUpdater {
	labels := map[string]string{
		v1.LabelHostname:          cfg.NodeName,
		v1.LabelOSStable:          goruntime.GOOS,
		v1.LabelArchStable:        goruntime.GOARCH,
		"beta.kubernetes.io/os":   goruntime.GOOS,
		"beta.kubernetes.io/arch": goruntime.GOARCH,
	}
	maps.Copy(labels, cfg.Labels)

	return &nodeUpdater{
		client:          cfg.Client,
		runtime:         cfg.Runtime,
		images:          cfg.Images,
		recorder:        recorder,
		log:             cfg.Log,
		name:            cfg.NodeName,
		addresses:       cfg.Addresses,
		podCIDRs:        cfg.PodCIDRs,
		labels:          labels,
		capacity:        capacity,
		leaseInterval:   cfg.LeaseInterval,
		hasDiskPressure: cfg.Evictor.hasDiskPressure,
		registered:      make(chan struct{}),
		needsSync:       wake.New(),
	}
}

// getNode returns the Node. If cached is set, it returns the last written version if there is one, instead of asking
// the API.
func (n *nodeUpdater) getNode(ctx context.Context, cached bool) (*v1.Node, error) {
	if node := n.lastWritten.Load(); cached && node != nil {
		return node, nil
	}

	node, err := n.client.CoreV1().Nodes().Get(ctx, n.name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("read the Node to check whether the pod fits: %w", err)
	}

	if len(node.Status.Allocatable) == 0 { // this kubelet has not written the status yet
		node = node.DeepCopy()
		node.Status.Allocatable = n.capacity
	}
	return node, nil
}

// run updates the Node and its Lease until ctx is done.
func (n *nodeUpdater) run(ctx context.Context) {
	leaseDone := make(chan struct{})
	tick := time.NewTicker(nodeSyncInterval)
	defer tick.Stop()

	var leaseStarted bool
	for {
		node, err := n.sync(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			n.log.Warn("updating the Node failed; trying again", "error", err)
		case err == nil && !leaseStarted: // the first success: the Node exists now, so it can own the Lease
			leaseStarted = true
			close(n.registered)
			go func() {
				defer close(leaseDone)
				n.newLeaseController(node).Run(ctx)
			}()
		}

		wait := tick.C
		if err != nil {
			wait = time.After(time.Second)
		}

		select {
		case <-ctx.Done():
			if leaseStarted {
				<-leaseDone
			}
			return
		case <-n.needsSync:
		case <-wait:
		}
	}
}

// watchReadyCondition triggers a sync as soon as the node controller marks the Node as unreachable. This happens after
// the machine was suspended, because all Leases have expired by then.
func (n *nodeUpdater) watchReadyCondition(ctx context.Context) {
	informer := informers.NewFilteredNodeInformer(n.client, 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = "metadata.name=" + n.name
	})

	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{UpdateFunc: func(_, o any) {
		_, c := nodeutil.GetNodeCondition(&o.(*v1.Node).Status, v1.NodeReady)
		if c != nil && c.Status == v1.ConditionUnknown { // only the node controller writes Unknown
			n.needsSync.Notify()
		}
	}})
	if err != nil { // only happens if the informer is stopped
		n.log.Error("cannot watch the Node", "error", err)
	}

	informer.RunWithContext(ctx)
}

// newLeaseController returns the controller of the node's Lease (kube-node-lease), which the Node owns.
func (n *nodeUpdater) newLeaseController(node *v1.Node) lease.Controller {
	seconds := int32(max(1, 4*n.leaseInterval/time.Second))
	setOwner := func(l *coordinationv1.Lease) error {
		l.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Node", Name: node.Name, UID: node.UID}}
		return nil
	}
	return lease.NewController(clock.RealClock{}, n.client, n.name, seconds, nil, n.leaseInterval, n.name,
		v1.NamespaceNodeLease, setOwner)
}

// sync writes the labels, pod CIDRs and status of the Node. It retries on conflicts, so that concurrent changes by
// others are kept.
func (n *nodeUpdater) sync(ctx context.Context) (node *v1.Node, err error) {
	err = retry.RetryOnConflict(retry.DefaultRetry, func() error {
		node, err = n.syncOnce(ctx)
		return err
	})
	return node, err
}

// syncOnce creates the Node if it is missing, and patches its metadata, spec and status where they differ.
func (n *nodeUpdater) syncOnce(ctx context.Context) (*v1.Node, error) {
	nodes := n.client.CoreV1().Nodes()
	node, err := nodes.Get(ctx, n.name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		node = &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.name}}
		n.setLabelsAndPodCIDRs(node)
		node, err = nodes.Create(ctx, node, metav1.CreateOptions{})
		if err == nil {
			n.recorder.Event(n.recorder.node, v1.EventTypeNormal, "RegisteredNode", "Node "+n.name+" is registered")
		}
	}
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", n.name, err)
	}

	// The status is a subresource and needs its own patch, so patch the labels and pod CIDRs first.
	wanted := node.DeepCopy()
	n.setLabelsAndPodCIDRs(wanted)
	if !apiequality.Semantic.DeepEqual(node, wanted) {
		node, err = n.patchNode(ctx, node, wanted)
		if err != nil {
			return nil, err
		}
	}

	wanted = node.DeepCopy()
	n.fillStatus(ctx, &wanted.Status)
	if !apiequality.Semantic.DeepEqual(node.Status, wanted.Status) {
		node, err = n.patchNode(ctx, node, wanted, "status")
		if err != nil {
			return nil, err
		}
	}

	n.lastWritten.Store(node)
	return node, nil
}

// setLabelsAndPodCIDRs sets the node's labels and pod CIDRs. Existing pod CIDRs are kept, because they are immutable.
func (n *nodeUpdater) setLabelsAndPodCIDRs(node *v1.Node) {
	if node.Labels == nil {
		node.Labels = make(map[string]string)
	}
	maps.Copy(node.Labels, n.labels)
	if node.Spec.PodCIDR == "" && len(n.podCIDRs) > 0 {
		node.Spec.PodCIDR = n.podCIDRs[0]
		node.Spec.PodCIDRs = n.podCIDRs
	}
}

// patchNode sends the differences between two versions of the Node. It returns a conflict error if the Node has changed
// since it was read.
func (n *nodeUpdater) patchNode(ctx context.Context, from, to *v1.Node, subresource ...string) (*v1.Node, error) {
	before := *from
	before.ResourceVersion = "" // makes the patch include the resource version, so that the API detects conflicts
	patch, err := mergePatch(&before, to)
	if err != nil {
		return nil, err
	}

	node, err := n.client.CoreV1().Nodes().Patch(ctx, n.name, types.StrategicMergePatchType, patch,
		metav1.PatchOptions{}, subresource...)
	if err != nil {
		return nil, fmt.Errorf("patch node %s: %w", n.name, err)
	}
	return node, nil
}

// mergePatch returns the strategic merge patch that changes one object into another. The patch contains only the
// differences, so it does not overwrite fields that other clients have set.
func mergePatch[T any](from, to *T) ([]byte, error) {
	before, err := json.Marshal(from)
	if err != nil {
		return nil, err
	}
	after, err := json.Marshal(to)
	if err != nil {
		return nil, err
	}
	return strategicpatch.CreateTwoWayMergePatch(before, after, *from)
}
