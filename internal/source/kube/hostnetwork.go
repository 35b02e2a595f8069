package kube

import (
	"context"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// InstallNamespace is the namespace in which the documentation installs minato. Like kube-system, it is assumed to be
// controlled by an administrator.
const InstallNamespace = "minato-system"

// HasHostNetworkPod reports whether a namespace contains a hostNetwork pod, which proves that admission control allows
// such pods there. Checking a DaemonSet would not be enough: Pod Security accepts its template with only a warning, and
// its status may count older pods.
func HasHostNetworkPod(ctx context.Context, client kubernetes.Interface, namespace string) (bool, error) {
	opts := metav1.ListOptions{FieldSelector: "spec.hostNetwork=true", Limit: 1}
	list, err := client.CoreV1().Pods(namespace).List(ctx, opts)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(list.Items, func(p corev1.Pod) bool { return p.Spec.HostNetwork }), nil
}
