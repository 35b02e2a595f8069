package inventory

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// ingressNginx has the classes of ingress-nginx, and the ConfigMaps that may have defaults for their Ingresses.
type ingressNginx struct {
	classes    map[string]*source.ClassObject
	configMaps []*corev1.ConfigMap
}

// addClass also looks at the label of the chart, because each further installation has another spec.controller.
func (n *ingressNginx) addClass(o *networkingv1.IngressClass) {
	if strings.Contains(o.Spec.Controller+" "+o.Labels["app.kubernetes.io/name"], "ingress-nginx") {
		if n.classes == nil {
			n.classes = map[string]*source.ClassObject{}
		}
		n.classes[o.Name] = source.IngressClass(o)
	}
}

// read looks for the ConfigMaps as minato does after a take-over. Without the right to, the usual defaults count.
func (n *ingressNginx) read(ctx context.Context, client kube.API) error {
	if len(n.classes) == 0 {
		return nil
	}
	for _, q := range (source.Policy{AdoptAll: true}).ControllerQueries() {
		err := kube.EachControllerMap(ctx, client, q, func(o Object) {
			n.configMaps = append(n.configMaps, o.(*corev1.ConfigMap))
		})
		if err != nil && !apierrors.IsForbidden(err) {
			return fmt.Errorf("look for the ConfigMap of ingress-nginx: %w", err)
		}
	}
	return nil
}

// fill adds the Ingresses. Only those in the classes of ingress-nginx get a ConfigMap.
func (n *ingressNginx) fill(b *source.Batch, ingresses []*model.Ingress) {
	others := map[string]bool{}
	for _, i := range ingresses {
		if i.Class != "" && n.classes[i.Class] == nil {
			others[i.Class+"=none"] = true
		}
	}
	b.Policy.TakeOverConfigMap = strings.Join(slices.Collect(maps.Keys(others)), ",")
	for _, q := range b.Policy.ControllerQueries() {
		var found []*source.ControllerMap
		for _, o := range n.configMaps {
			if len(n.classes) > 0 && strings.Contains(fmt.Sprint(o.Namespace, o.Name, o.Labels), "nginx") {
				found = append(found, source.ControllerConfig(o))
			}
		}
		b.ControllerMaps(q).Replace(q.Select(found))
	}
	b.IngressClasses.Replace(slices.Collect(maps.Values(n.classes)))
	b.Ingresses.Replace(ingresses)
}

// unprotected opens the Ingresses that minato would close.
func unprotected(s *model.Snapshot) *model.Snapshot {
	return s.With(func(e *model.Edit) {
		for i := range s.Ingresses() {
			if i.Protection.Wanted() {
				open := *i
				open.Protection = model.Protection{}
				e.SetIngress(&open)
			}
		}
	})
}
