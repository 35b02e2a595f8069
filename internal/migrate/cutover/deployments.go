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

// deployments starts and stops pods.
type deployments struct{ *migrator }

// livePods returns the pods of a workload on nodes that are Ready; the others may never end.
func (d deployments) livePods(ctx context.Context, namespace string, selector *metav1.LabelSelector) ([]corev1.Pod, error) {
	pods, err := d.listPods(ctx, namespace, selector, "")
	return slices.DeleteFunc(pods, func(p corev1.Pod) bool {
		return p.Labels[placeholderLabel] != "" || slices.ContainsFunc(d.cluster.Nodes, func(n corev1.Node) bool {
			return n.Name == p.Spec.NodeName && !preflight.IsNodeReady(&n)
		})
	}), err
}

// deploymentPods returns the live pods of a Deployment. The selector of CoreDNS also matches minato's pods, so those are left
// out.
func (d deployments) deploymentPods(ctx context.Context, deployment *appsv1.Deployment) ([]corev1.Pod, error) {
	pods, err := d.livePods(ctx, deployment.Namespace, deployment.Spec.Selector)
	return slices.DeleteFunc(pods, func(p corev1.Pod) bool {
		return (p.Labels[preflight.NameLabel] == preflight.DNSName) != (deployment.Name == preflight.DNSName)
	}), err
}

func (d deployments) patchDeployment(ctx context.Context, deployment *appsv1.Deployment,
	change func(*appsv1.Deployment) error) error {
	_, err := patchObject(ctx, d.env, d.Client.AppsV1().Deployments(deployment.Namespace), deployment.Name, change)
	return err
}

// rollOut changes a Deployment, and waits until its pods follow.
func (d deployments) rollOut(ctx context.Context, deployment *appsv1.Deployment, change func(*appsv1.Deployment) error) error {
	if err := d.patchDeployment(ctx, deployment, change); err != nil {
		return err
	}
	_, err := d.awaitRollout(ctx, deployment)
	return err
}

// getDeployment reads a Deployment again. It may stand for a DaemonSet; see preflight.AsDeployment.
func (d deployments) getDeployment(ctx context.Context, deployment *appsv1.Deployment) (*appsv1.Deployment, error) {
	if deployment.Kind != "DaemonSet" {
		return d.Client.AppsV1().Deployments(deployment.Namespace).Get(ctx, deployment.Name, metav1.GetOptions{})
	}
	set, err := d.Client.AppsV1().DaemonSets(deployment.Namespace).Get(ctx, deployment.Name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return preflight.AsDeployment(set), nil
}

// awaitRollout waits until all pods of a Deployment are new and ready, and returns one. It prefers one that already
// gets queries.
func (d deployments) awaitRollout(ctx context.Context, deployment *appsv1.Deployment) (*corev1.Pod, error) {
	return retryValue(ctx, d.env, "wait for "+cmp.Or(deployment.Kind, "Deployment")+" "+deployment.Name, func() (*corev1.Pod, error) {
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

		replicas := preflight.Replicas(current)
		status := current.Status
		if status.ObservedGeneration < current.Generation || len(pods) == 0 ||
			status.Replicas != replicas || status.UpdatedReplicas != replicas || status.AvailableReplicas != replicas {
			return nil, fmt.Errorf("%d of %d pods are new and available", min(status.UpdatedReplicas, status.AvailableReplicas), replicas)
		}
		return &pods[max(0, slices.IndexFunc(pods, func(p corev1.Pod) bool { return hasDNSLabel(p.Labels) }))], nil
	})
}

// scaleToZero stops a Deployment, and waits until its pods are gone.
func (d deployments) scaleToZero(ctx context.Context, deployment *appsv1.Deployment) error {
	if err := d.patchDeployment(ctx, deployment, zeroReplicas); err != nil {
		return err
	}
	return d.retry(ctx, "stop Deployment "+deployment.Name, func() error { return requireNoPods(d.deploymentPods(ctx, deployment)) })
}

func zeroReplicas(deployment *appsv1.Deployment) error {
	if n := preflight.Replicas(deployment); n > 0 {
		saveReplicas(deployment, n)
		deployment.Spec.Replicas = ptr.To[int32](0)
	}
	return nil
}
