//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"slices"
	"sync"

	v1 "k8s.io/api/core/v1"
	resourcehelper "k8s.io/component-helpers/resource"
	"k8s.io/kubernetes/pkg/apis/core/v1/helper/qos"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/lifecycle"
	"k8s.io/kubernetes/pkg/kubelet/sysctl"
	schedulerframework "k8s.io/kubernetes/pkg/scheduler/framework"
	"k8s.io/kubernetes/pkg/security/apparmor"
)

// admission decides whether a new pod may run on the node, with upstream's rules, reasons and messages
// (pkg/kubelet/lifecycle). The node has to check too, because a pod that sets spec.nodeName bypasses the scheduler.
type admission struct {
	handlers     []lifecycle.PodAdmitHandler
	getNode      func(ctx context.Context, cached bool) (*v1.Node, error)
	admittedPods func() []*v1.Pod // returns the admitted pods that have not finished
	mu           sync.Mutex       // serializes admissions, so that two pods cannot claim the same free resources
}

func newAdmission(ctx context.Context, disk lifecycle.PodAdmitHandler) (*admission, error) {
	sysctls, err := sysctl.NewAllowlist(sysctl.SafeSysctlAllowlist(ctx))
	if err != nil {
		return nil, fmt.Errorf("read the list of safe sysctls: %w", err)
	}
	return &admission{handlers: []lifecycle.PodAdmitHandler{
		disk, sysctls, lifecycle.NewAppArmorAdmitHandler(apparmor.NewValidator()),
	}}, nil
}

// admitPod reports whether the pod may run on this node. The decision is made only once, and a rejected pod is marked
// as Failed.
func (w *worker) admitPod(ctx context.Context, observed *kubecontainer.PodStatus) (bool, error) {
	w.admission.mu.Lock()
	defer w.admission.mu.Unlock()

	switch {
	case w.desired.isAdmitted():
		return true, nil
	case isTerminal(w.pod.Status.Phase) || w.hasStatus:
		return false, nil // already rejected
	case len(observed.SandboxStatuses) > 0: // an earlier process has admitted and started the pod
		w.desired.markAdmitted()
		return true, nil
	}

	result, err := w.admission.checkNewPod(ctx, w.pod)
	if err != nil {
		return false, err
	}
	if result.Admit {
		w.desired.markAdmitted()
		return true, nil
	}

	w.recorder.Event(w.pod, v1.EventTypeWarning, result.Reason, result.Message)
	w.setStatus(v1.PodStatus{
		QOSClass:           qos.GetPodQOS(w.pod),
		Phase:              v1.PodFailed,
		ObservedGeneration: w.pod.Generation,
		Reason:             result.Reason,
		Message:            "Pod was rejected: " + result.Message,
	})
	return false, nil
}

// checkNewPod decides whether to admit a new pod. Before rejecting it, it checks again with a fresh Node from the API,
// because the scheduler may know of a change that the cached Node lacks.
func (a *admission) checkNewPod(ctx context.Context, pod *v1.Pod) (result lifecycle.PodAdmitResult, err error) {
	for _, useCache := range []bool{true, false} {
		node, err := a.getNode(ctx, useCache)
		if err != nil {
			return result, err
		}
		result = a.runHandlers(ctx, pod, a.admittedPods(), node)
		if result.Admit {
			break
		}
	}
	return result, nil
}

// runHandlers runs the admission handlers, and checks that the node has room for pod in addition to others. It returns
// the first rejection, if any.
func (a *admission) runHandlers(
	ctx context.Context, pod *v1.Pod, others []*v1.Pod, node *v1.Node,
) lifecycle.PodAdmitResult {
	getNode := func(context.Context, bool) (*v1.Node, error) { return node, nil }
	attributes := &lifecycle.PodAdmitAttributes{Pod: pod, OtherPods: others, Operation: lifecycle.AddOperation}
	// Upstream's predicate handler checks that the pod fits on the node. Pass it no-ops for preemption and device plugins.
	fits := lifecycle.NewPredicateAdmitHandler(getNode, lifecycle.NewAdmissionFailureHandlerStub(),
		func(*schedulerframework.NodeInfo, *lifecycle.PodAdmitAttributes) error { return nil })

	for _, handler := range append(slices.Clone(a.handlers), fits) {
		if result := handler.Admit(ctx, attributes); !result.Admit {
			return result
		}
	}
	return lifecycle.PodAdmitResult{Admit: true}
}

// checkResize returns why the node cannot allocate the new resources of a running pod: Infeasible if it never can, or
// Deferred if it may later. The reason is empty if the resize fits.
func (a *admission) checkResize(ctx context.Context, want *v1.Pod) (reason, message string, err error) {
	if isStatic(want) {
		return v1.PodReasonInfeasible, "In-place resize of static-pods is not supported", nil
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	const useCache = true
	node, err := a.getNode(ctx, useCache)
	if err != nil {
		return "", "", err
	}

	requests := resourcehelper.PodRequests(want, resourcehelper.PodResourcesOptions{})
	for _, name := range []v1.ResourceName{v1.ResourceCPU, v1.ResourceMemory} {
		requested := requests[name]
		allocatable := node.Status.Allocatable[name]
		if requested.Cmp(allocatable) > 0 {
			return v1.PodReasonInfeasible, fmt.Sprintf("Node didn't have enough capacity: %s, requested: %s, capacity: %s", name,
				requested.String(), allocatable.String()), nil
		}
	}

	others := slices.DeleteFunc(a.admittedPods(), func(pod *v1.Pod) bool { return pod.UID == want.UID })
	result := a.runHandlers(ctx, want, others, node)
	if !result.Admit {
		return v1.PodReasonDeferred, result.Message, nil
	}
	return "", "", nil
}
