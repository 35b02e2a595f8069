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

// ErrKubeProxyConfigUnreadable marks an answer of the API that asking again would not change.
var ErrKubeProxyConfigUnreadable = errors.New("kube-proxy's configuration cannot be read")

// KubeProxyConfigMaps lists the ConfigMaps of kube-system in which KubeProxyConfig looks.
func KubeProxyConfigMaps() []string { return []string{"kube-proxy", "kube-proxy-config"} }

// GetNodeOrZero returns a Node. It is zero if it does not exist, or the account may not list it.
func GetNodeOrZero(ctx context.Context, client kubernetes.Interface, name string) (corev1.Node, error) {
	list, err := client.CoreV1().Nodes().List(MarkOptional(ctx), withSelectors(metav1.ListOptions{}, source.Query{Name: name}))
	switch {
	case apierrors.IsForbidden(err), err == nil && len(list.Items) == 0:
		return corev1.Node{}, nil
	case err != nil:
		return corev1.Node{}, err
	}
	return list.Items[0], nil
}

// KubeProxyConfig returns the configuration file in kube-proxy's ConfigMap. It is empty if there is no such ConfigMap.
// Where that has only a kubeconfig, as on EKS, the file is in a second one.
func KubeProxyConfig(ctx context.Context, client kubernetes.Interface) (string, error) {
	for i, name := range KubeProxyConfigMaps() {
		files, err := readSystemConfigMap(MarkOptional(ctx), client, name)
		switch {
		case apierrors.IsNotFound(err) && i == 0:
			return "", nil
		case apierrors.IsForbidden(err):
			return "", fmt.Errorf("%w: the account may not get ConfigMap kube-system/%s", ErrKubeProxyConfigUnreadable, name)
		case err != nil && !apierrors.IsNotFound(err):
			return "", err
		}

		for _, key := range append([]string{"config.conf"}, slices.Sorted(maps.Keys(files))...) {
			if strings.Contains(files[key], "KubeProxyConfiguration") {
				return files[key], nil
			}
		}
	}

	return "", fmt.Errorf("%w: ConfigMap kube-system/kube-proxy has no KubeProxyConfiguration",
		ErrKubeProxyConfigUnreadable)
}

// readSystemConfigMap returns the files of a ConfigMap in kube-system. The accounts of older manifests may only list it.
func readSystemConfigMap(ctx context.Context, client kubernetes.Interface, name string) (map[string]string, error) {
	configMaps := client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	configMap, err := configMaps.Get(ctx, name, metav1.GetOptions{})
	if err == nil {
		return source.ConfigMapFiles(configMap), nil
	}
	if !apierrors.IsForbidden(err) {
		return nil, err
	}

	list, err := configMaps.List(ctx, withSelectors(metav1.ListOptions{}, source.Query{Name: name}))
	if err != nil {
		return nil, err
	}
	if len(list.Items) == 0 {
		return nil, apierrors.NewNotFound(corev1.Resource("configmaps"), name)
	}
	return source.ConfigMapFiles(&list.Items[0]), nil
}

// HasKubeProxyPod reports whether a node has a pod of kube-proxy, as far as the account may know. If it may not list
// pods, a pod on any node counts.
func HasKubeProxyPod(ctx context.Context, client kubernetes.Interface, node string) bool {
	pods, err := client.CoreV1().Pods(metav1.NamespaceSystem).List(MarkOptional(ctx), metav1.ListOptions{
		ResourceVersion: "0",
		FieldSelector:   fields.OneTermEqualSelector("spec.nodeName", node).String(),
	})
	if apierrors.IsForbidden(err) {
		set, err := client.AppsV1().DaemonSets(metav1.NamespaceSystem).Get(MarkOptional(ctx),
			"kube-proxy", metav1.GetOptions{})
		return err == nil && set.Status.NumberReady > 0
	}
	return err == nil && slices.ContainsFunc(pods.Items, func(p corev1.Pod) bool {
		return strings.HasPrefix(p.Name, "kube-proxy-") && p.Status.Phase == corev1.PodRunning
	})
}
