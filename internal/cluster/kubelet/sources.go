//go:build linux

package kubelet

import (
	"context"
	"errors"
	"net/netip"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes"
	corelisters "k8s.io/client-go/listers/core/v1"

	"minato/internal/cluster/kubelet/env"
)

// podDataSources provides the data that the environment variables and volumes of pods refer to.
type podDataSources struct {
	client         kubernetes.Interface
	services       corelisters.ServiceLister
	servicesSynced func() bool
	capacity       v1.ResourceList
	addresses      []netip.Addr // the node's addresses
}

// forPod returns the data sources for a pod. ConfigMaps and Secrets are read from the API each time, because a new
// container must get the newest version.
func (s *podDataSources) forPod(ctx context.Context, pod *v1.Pod, ips []string) (env.Sources, error) {
	if !s.servicesSynced() {
		return env.Sources{}, errors.New("services have not yet been read at least once, cannot construct envvars")
	}

	services, err := s.services.Services(pod.Namespace).List(labels.Everything())
	if err != nil {
		return env.Sources{}, err
	}

	// Every pod gets environment variables for the Service of the API server, default/kubernetes.
	if pod.Namespace != v1.NamespaceDefault {
		if kubernetes, err := s.services.Services(v1.NamespaceDefault).Get("kubernetes"); err == nil {
			services = append(services, kubernetes)
		}
	}

	if pod.Spec.HostNetwork {
		ips = env.FormatAddrs(s.addresses)
	}

	return env.Sources{
		Services:    services,
		Allocatable: s.capacity,
		HostIPs:     s.addresses,
		PodIPs:      ips,
		ConfigMap: func(namespace, name string) (*v1.ConfigMap, error) {
			return s.client.CoreV1().ConfigMaps(namespace).Get(ctx, name, metav1.GetOptions{})
		},
		Secret: func(namespace, name string) (*v1.Secret, error) {
			return s.client.CoreV1().Secrets(namespace).Get(ctx, name, metav1.GetOptions{})
		},
	}, nil
}
