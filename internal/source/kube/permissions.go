package kube

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

// AllowedKinds returns the Kinds that the client may read, judging by one request for each. With any other, Run never
// completes its first snapshot.
func AllowedKinds(ctx context.Context, client kubernetes.Interface, poolNamespace string) (k WatchOptions, err error) {
	mayList := func(kind source.Kind, namespace, name string) bool {
		if err == nil {
			q := source.Query{Namespace: namespace, Name: name}
			_, err = NewResourceClient(client, kind, q).List(ctx, metav1.ListOptions{Limit: 1})
		}
		allowed := err == nil
		if apierrors.IsForbidden(err) {
			err = nil
		}
		return allowed
	}

	k.DNS = mayList(source.ConfigMapKind, source.DNSConfigNamespace, source.DNSConfigName)
	k.LoadBalancing = mayList(source.ConfigMapKind, poolNamespace, metallb.PoolConfigName)
	k.Ingresses = mayList(source.IngressKind, "", "")
	return k, err
}

// GetNode asks for one Node; nil if it cannot be read.
func GetNode(ctx context.Context, client kubernetes.Interface, name string) *model.Node {
	n, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil
	}
	return source.ConvertNode(n)
}
