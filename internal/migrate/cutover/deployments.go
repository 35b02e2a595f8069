package cutover

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
)

// deploymentControl scales Deployments and waits for their pods.
type deploymentControl struct{ *migrator }

// livePods returns the pods that match selector. It skips the placeholders for ingress-nginx, which never run, and pods
// on NotReady nodes, which may never finish terminating.
func (d deploymentControl) livePods(ctx context.Context, namespace string,
	selector *metav1.LabelSelector) ([]corev1.Pod, error) {
	pods, err := d.listPods(ctx, namespace, selector, "")
	pods = slices.DeleteFunc(pods, func(pod corev1.Pod) bool {
		return pod.Labels[placeholderLabel] != "" || d.isNodeUnready(pod.Spec.NodeName)
	})
	return pods, err
}

func (d deploymentControl) isNodeUnready(name string) bool {
	return slices.ContainsFunc(d.cluster.Nodes, func(node corev1.Node) bool {
		return node.Name == name && !preflight.IsNodeReady(&node)
	})
}

// deploymentPods returns the live pods of a Deployment. For CoreDNS it filters out minato's DNS pods, which match the
// same selector.
func (d deploymentControl) deploymentPods(ctx context.Context, deployment *appsv1.Deployment) ([]corev1.Pod, error) {
	pods, err := d.livePods(ctx, deployment.Namespace, deployment.Spec.Selector)
	wantMinato := deployment.Name == preflight.DNSWorkloadName
	pods = slices.DeleteFunc(pods, func(pod corev1.Pod) bool {
		isMinato := pod.Labels[preflight.NameLabel] == preflight.DNSWorkloadName
		return isMinato != wantMinato
	})
	return pods, err
}

func (d deploymentControl) patchDeployment(ctx context.Context, deployment *appsv1.Deployment,
	change func(*appsv1.Deployment) error) error {
	api := d.Client.AppsV1().Deployments(deployment.Namespace)
	_, err := patchObject(ctx, d.env, api, deployment.Name, change)
	return err
}

// rollOut applies change to a Deployment, and waits until the rollout is complete.
func (d deploymentControl) rollOut(
	ctx context.Context, deployment *appsv1.Deployment, change func(*appsv1.Deployment) error,
) error {
	if err := d.patchDeployment(ctx, deployment, change); err != nil {
		return err
	}
	_, err := d.awaitRollout(ctx, deployment)
	return err
}

// getDeployment reads the current version of a Deployment from the API. The argument may also be a DaemonSet that was
// converted by preflight.AsDeployment.
func (d deploymentControl) getDeployment(
	ctx context.Context, deployment *appsv1.Deployment,
) (*appsv1.Deployment, error) {
	if deployment.Kind != "DaemonSet" {
		return d.Client.AppsV1().Deployments(deployment.Namespace).Get(ctx, deployment.Name, metav1.GetOptions{})
	}

	set, err := d.Client.AppsV1().DaemonSets(deployment.Namespace).Get(ctx, deployment.Name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return preflight.AsDeployment(set), nil
}

// awaitRollout waits until all pods of a Deployment are updated and ready, and returns one of them. It prefers a pod
// that already receives DNS queries.
func (d deploymentControl) awaitRollout(ctx context.Context, deployment *appsv1.Deployment) (*corev1.Pod, error) {
	action := "wait for " + cmp.Or(deployment.Kind, "Deployment") + " " + deployment.Name
	return retryValue(ctx, d.env, action, func() (*corev1.Pod, error) {
		current, err := d.getDeployment(ctx, deployment)
		if err != nil {
			return nil, err
		}

		pods, err := d.deploymentPods(ctx, current)
		if err != nil {
			return nil, err
		}

		pods = slices.DeleteFunc(pods, func(p corev1.Pod) bool { return p.DeletionTimestamp != nil })
		if i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return !isPodReady(p) }); i >= 0 {
			return nil, podNotReadyError(&pods[i])
		}

		if len(pods) == 0 || !isRolloutComplete(current) {
			done := min(current.Status.UpdatedReplicas, current.Status.AvailableReplicas)
			return nil, fmt.Errorf("%d of %d pods are new and available", done, preflight.Replicas(current))
		}

		if i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return hasDNSLabel(p.Labels) }); i >= 0 {
			return &pods[i], nil
		}
		return &pods[0], nil
	})
}

// isRolloutComplete reports whether a Deployment's status is up to date and shows exactly the desired number of
// replicas, all updated and available.
func isRolloutComplete(deployment *appsv1.Deployment) bool {
	status := deployment.Status
	if status.ObservedGeneration < deployment.Generation {
		return false
	}

	replicas := preflight.Replicas(deployment)
	return status.Replicas == replicas && status.UpdatedReplicas == replicas && status.AvailableReplicas == replicas
}

// scaleToZero stops a Deployment, and waits until its pods are gone.
func (d deploymentControl) scaleToZero(ctx context.Context, deployment *appsv1.Deployment) error {
	if err := d.patchDeployment(ctx, deployment, zeroReplicas); err != nil {
		return err
	}
	return d.retry(ctx, "stop Deployment "+deployment.Name, func() error {
		return requireNoPods(d.deploymentPods(ctx, deployment))
	})
}

// zeroReplicas scales a Deployment to zero, and saves its replica count for restoreReplicas.
func zeroReplicas(deployment *appsv1.Deployment) error {
	if n := preflight.Replicas(deployment); n > 0 {
		saveReplicas(deployment, n)
		deployment.Spec.Replicas = ptr.To[int32](0)
	}
	return nil
}
