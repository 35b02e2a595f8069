package installation

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// store reads ConfigMaps and Secrets only when something names them. An object is nil if it does not exist.
type store interface {
	configMap(context.Context, model.ObjectName) (*corev1.ConfigMap, error)
	secret(context.Context, model.ObjectName) (*corev1.Secret, error)
	// search may return more ConfigMaps than the options select.
	search(ctx context.Context, namespace string, o metav1.ListOptions) ([]corev1.ConfigMap, error)
}

// unreadable is the error for an object that may exist. It says why that is not known.
type unreadable string

func (u unreadable) Error() string { return string(u) }

// The reasons for which an object is not read.
const (
	forbidden  = "not allowed for this account"
	NotInFiles = "not in the files"
)

type clusterStore struct {
	client kube.API
	turns  chan struct{} // limits the requests, because the Secrets of all Ingresses are asked for at once
}

func newClusterStore(client kube.API) clusterStore {
	return clusterStore{client, make(chan struct{}, 8)}
}

func get[T any](ctx context.Context, s clusterStore, kind string, name model.ObjectName,
	request func(context.Context, string, metav1.GetOptions) (*T, error)) (*T, error) {
	s.turns <- struct{}{}
	defer func() { <-s.turns }()
	switch o, err := request(ctx, name.Name, metav1.GetOptions{}); {
	case err == nil:
		return o, nil
	case apierrors.IsNotFound(err):
		return nil, nil
	case apierrors.IsForbidden(err):
		return nil, unreadable(forbidden)
	default:
		return nil, fmt.Errorf("read %s %s: %w", kind, name, err)
	}
}

func (s clusterStore) configMap(ctx context.Context, name model.ObjectName) (*corev1.ConfigMap, error) {
	return get(ctx, s, "ConfigMap", name, s.client.CoreV1().ConfigMaps(name.Namespace).Get)
}

func (s clusterStore) secret(ctx context.Context, name model.ObjectName) (*corev1.Secret, error) {
	return get(ctx, s, "Secret", name, s.client.CoreV1().Secrets(name.Namespace).Get)
}

func (s clusterStore) search(ctx context.Context, namespace string, o metav1.ListOptions) ([]corev1.ConfigMap, error) {
	switch list, err := s.client.CoreV1().ConfigMaps(namespace).List(ctx, o); {
	case err == nil:
		return list.Items, nil
	case apierrors.IsForbidden(err):
		return nil, unreadable(err.Error())
	default:
		return nil, fmt.Errorf("read the configmaps of the cluster: %w", err)
	}
}

// fileStore never says that an object does not exist, because manifests are often only a part of a cluster.
type fileStore struct {
	configMaps map[model.ObjectName]*corev1.ConfigMap
	secrets    map[model.ObjectName]*corev1.Secret
}

func (s fileStore) add(o runtime.Object) {
	switch o := o.(type) {
	case *corev1.ConfigMap:
		s.configMaps[source.NameOf(o)] = o
	case *corev1.Secret:
		s.secrets[source.NameOf(o)] = o
	}
}

func inFiles[T any](o *T) (*T, error) {
	if o == nil {
		return nil, unreadable(NotInFiles)
	}
	return o, nil
}

func (s fileStore) configMap(_ context.Context, name model.ObjectName) (*corev1.ConfigMap, error) {
	return inFiles(s.configMaps[name])
}

func (s fileStore) secret(_ context.Context, name model.ObjectName) (*corev1.Secret, error) {
	return inFiles(s.secrets[name])
}

func (s fileStore) search(context.Context, string, metav1.ListOptions) (all []corev1.ConfigMap, _ error) {
	for _, o := range s.configMaps {
		all = append(all, *o)
	}
	return all, nil
}
