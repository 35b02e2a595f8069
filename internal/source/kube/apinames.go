package kube

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/yaml"
)

// APINames returns the hosts with ports by which kube-proxy and kubeadm reach the API. They usually stay when the API
// servers get other addresses. Files that are missing or broken have none.
func APINames(ctx context.Context, client kubernetes.Interface) ([]string, error) {
	names := map[string]bool{}
	add := func(server, port string) {
		if u, err := url.Parse(server); err == nil && u.Hostname() != "" {
			names[net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))] = true
		}
	}
	for _, name := range []string{"kube-proxy", "kubeadm-config"} {
		files, err := systemConfigMap(ctx, client, name)
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, err
		}
		for key, text := range files {
			var kubeadm struct{ ControlPlaneEndpoint string }
			if key == "ClusterConfiguration" && yaml.Unmarshal([]byte(text), &kubeadm) == nil {
				add("https://"+kubeadm.ControlPlaneEndpoint, "6443")
			}
			if config, err := clientcmd.Load([]byte(text)); err == nil && strings.HasPrefix(key, "kubeconfig") {
				for _, cluster := range config.Clusters {
					add(cluster.Server, "443")
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(names)), nil
}
