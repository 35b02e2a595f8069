package kube

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source"
)

// controllerMaps returns the ConfigMaps of a query.
func controllerMaps(client kubernetes.Interface, q source.ConfigMapQuery) lister[*corev1.ConfigMapList] {
	var l lister[*corev1.ConfigMapList] = client.CoreV1().ConfigMaps(q.Namespace)
	if q.Name != "" {
		l = only(l, named(q.Name))
	}
	if q.Label != "" {
		l = only(l, labelled(q.Label+"="+q.Value))
	}
	return l
}

// controllerConfigs watches the ConfigMaps of the controllers whose classes are taken over. It watches none if no class
// is. A list that may not be read closes their Ingresses, unless it was read before: an API server that has just
// started can refuse everything for a moment.
func (w *watcher) controllerConfigs(b *source.Builder) {
	var queries []source.ConfigMapQuery
	b.Update(func(b *source.Batch) { queries = b.Policy.ControllerQueries() })
	for _, q := range queries {
		refuse := func(err error) { w.queue.push(false, func(b *source.Batch) { b.RefuseControllerMaps(q, err) }) }
		follow(w, refusable[*corev1.ConfigMapList]{controllerMaps(w.client, q), refuse}, converter(q),
			func(b *source.Batch) *source.Objects[*source.ControllerMap] { return b.ControllerMaps(q) })
	}
}

func converter(q source.ConfigMapQuery) func(*corev1.ConfigMap) (*source.ControllerMap, bool) {
	return func(o *corev1.ConfigMap) (*source.ControllerMap, bool) {
		m := source.ControllerConfig(o)
		return m, q.Matches(m)
	}
}

// readControllers reads the classes, and the ConfigMaps of their controllers, once. The account need not be allowed to.
func readControllers(ctx context.Context, client kubernetes.Interface, b *source.Builder) error {
	var classes []*source.ClassObject
	switch list, err := client.NetworkingV1().IngressClasses().List(ctx, metav1.ListOptions{}); {
	case err == nil:
		for i := range list.Items {
			classes = append(classes, source.IngressClass(&list.Items[i]))
		}
	case !apierrors.IsForbidden(err):
		return fmt.Errorf("read the ingressclasses of the cluster: %w", err)
	}
	var queries []source.ConfigMapQuery
	b.Update(func(b *source.Batch) {
		b.IngressClasses.Replace(classes)
		queries = b.Policy.ControllerQueries()
	})
	for _, q := range queries {
		list, err := controllerMaps(client, q).List(ctx, metav1.ListOptions{})
		if apierrors.IsForbidden(err) {
			b.Update(func(b *source.Batch) { b.RefuseControllerMaps(q, err) })
			continue
		}
		if err != nil {
			return fmt.Errorf("read the configmaps of the cluster: %w", err)
		}
		var all []*source.ControllerMap
		for i := range list.Items {
			all = append(all, source.ControllerConfig(&list.Items[i]))
		}
		b.Update(func(b *source.Batch) { b.ControllerMaps(q).Replace(q.Select(all)) })
	}
	return nil
}

// withClasses also follows the objects that the settings of classes name.
func (r reference[P, O, T]) withClasses(named func(*model.Controller) []model.ObjectName) reference[P, O, T] {
	others := r.named
	r.named = func(last, next *model.Snapshot) (added, removed []model.ObjectName) {
		added, removed = others(last, next)
		if slices.Equal(last.Controllers, next.Controllers) {
			return added, removed
		}
		for _, c := range next.Controllers {
			added = append(added, named(c)...)
		}
		for _, c := range last.Controllers {
			removed = append(removed, named(c)...)
		}
		return added, removed
	}
	return r
}
