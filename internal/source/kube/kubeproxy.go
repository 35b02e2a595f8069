package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"

	"minato/internal/source"
)

// ErrKubeProxyConfigUnreadable marks errors from KubeProxyConfig that are permanent, so a retry would not help.
var ErrKubeProxyConfigUnreadable = errors.New("kube-proxy's configuration cannot be read")

// KubeProxyConfigMaps returns the names of the ConfigMaps in kube-system that KubeProxyConfig searches.
func KubeProxyConfigMaps() []string { return []string{"kube-proxy", "kube-proxy-config"} }

// GetNodeOrZero returns the named Node. It returns the zero Node if the Node does not exist, or RBAC forbids listing
// it.
func GetNodeOrZero(ctx context.Context, client kubernetes.Interface, name string) (corev1.Node, error) {
	opts := withSelectors(metav1.ListOptions{}, source.Query{Name: name})
	list, err := client.CoreV1().Nodes().List(MarkRequestsOptional(ctx), opts)
	switch {
	case apierrors.IsForbidden(err), err == nil && len(list.Items) == 0:
		return corev1.Node{}, nil
	case err != nil:
		return corev1.Node{}, err
	}
	return list.Items[0], nil
}

// KubeProxyConfig returns the configuration file from kube-proxy's ConfigMap, or "" if that ConfigMap does not exist.
// If the ConfigMap holds only a kubeconfig, as on EKS, it looks for the file in a second ConfigMap.
func KubeProxyConfig(ctx context.Context, client kubernetes.Interface) (string, error) {
	for i, name := range KubeProxyConfigMaps() {
		files, err := readSystemConfigMap(MarkRequestsOptional(ctx), client, name)
		switch {
		case apierrors.IsNotFound(err) && i == 0:
			// Without the ConfigMap "kube-proxy", assume that kube-proxy is not configured.
			return "", nil
		case apierrors.IsForbidden(err):
			return "", fmt.Errorf("%w: the account may not get ConfigMap kube-system/%s", ErrKubeProxyConfigUnreadable, name)
		case err != nil && !apierrors.IsNotFound(err):
			return "", err
		}

		keys := append([]string{"config.conf"}, slices.Sorted(maps.Keys(files))...) // the usual key first
		for _, key := range keys {
			if strings.Contains(files[key], "KubeProxyConfiguration") {
				return files[key], nil
			}
		}
	}

	return "", fmt.Errorf("%w: ConfigMap kube-system/kube-proxy has no KubeProxyConfiguration",
		ErrKubeProxyConfigUnreadable)
}

// readSystemConfigMap returns the files of a ConfigMap in kube-system.
func readSystemConfigMap(ctx context.Context, client kubernetes.Interface, name string) (map[string]string, error) {
	configMap, err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return source.ConfigMapFiles(configMap), nil
}

// HasKubeProxyPod reports whether kube-proxy is running on a node. If RBAC forbids listing pods, it checks the
// DaemonSet instead, so a ready pod on any node counts. It returns false if neither can be read.
func HasKubeProxyPod(ctx context.Context, client kubernetes.Interface, node string) bool {
	ctx = MarkRequestsOptional(ctx)
	pods, err := client.CoreV1().Pods(metav1.NamespaceSystem).List(ctx, metav1.ListOptions{
		ResourceVersion: "0",
		FieldSelector:   fields.OneTermEqualSelector("spec.nodeName", node).String(),
	})
	if apierrors.IsForbidden(err) {
		daemonSet, err := client.AppsV1().DaemonSets(metav1.NamespaceSystem).Get(ctx, "kube-proxy", metav1.GetOptions{})
		return err == nil && daemonSet.Status.NumberReady > 0
	}
	if err != nil {
		return false
	}

	return slices.ContainsFunc(pods.Items, func(p corev1.Pod) bool {
		return strings.HasPrefix(p.Name, "kube-proxy-") && p.Status.Phase == corev1.PodRunning
	})
}
