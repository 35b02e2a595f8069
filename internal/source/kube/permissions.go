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

// AllowedKinds returns WatchOptions that enable only the kinds that RBAC lets client list. It sends one test request
// for each option. With a forbidden kind enabled, Run would wait forever for its initial list.
func AllowedKinds(ctx context.Context, client kubernetes.Interface, poolNamespace string) (WatchOptions, error) {
	var firstErr error
	// canList sends one test request. An error other than Forbidden is stored in firstErr, and skips the remaining tests.
	canList := func(kind source.Kind, query source.Query) bool {
		if firstErr != nil {
			return false
		}

		_, err := NewResourceClient(client, kind, query).List(ctx, metav1.ListOptions{Limit: 1})
		if !apierrors.IsForbidden(err) {
			firstErr = err
		}
		return err == nil
	}

	var opts WatchOptions
	opts.WatchDNS = canList(source.ConfigMapKind, source.Query{
		Namespace: source.DNSConfigNamespace,
		Name:      source.DNSConfigName,
	})
	opts.WatchLoadBalancing = canList(source.ConfigMapKind, source.Query{
		Namespace: poolNamespace,
		Name:      metallb.PoolConfigName,
	})
	opts.WatchIngresses = canList(source.IngressKind, source.Query{})
	return opts, firstErr
}

// GetNode fetches and converts the named Node. It returns nil if the Node cannot be read.
func GetNode(ctx context.Context, client kubernetes.Interface, name string) *model.Node {
	node, err := GetNodeOrZero(ctx, client, name)
	if err != nil || node.Name == "" {
		return nil
	}
	return source.ConvertNode(&node)
}
