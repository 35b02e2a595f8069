package cutover

import (
	"context"
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

// inUseLabel marks an object of a replaced product that minato still needs. A policy in minato's chart refuses to
// delete such an object, so it survives when that product is uninstalled.
const inUseLabel = "minato.io/in-use"

// inUseMarker sets or removes inUseLabel. It skips objects that do not exist.
type inUseMarker struct {
	*env
	inUse bool
}

// markObjects labels or unlabels the objects that minato needs to serve a unit. A migration works without the labels,
// so a missing permission is only a warning.
func (m inUseMarker) markObjects(ctx context.Context, unit migrationUnit) error {
	err := m.markUnit(ctx, unit)
	if apierrors.IsForbidden(err) {
		m.logf("warning: cannot change the label %s, which protects objects from deletion: %v", inUseLabel, err)
		return nil
	}
	return err
}

func (m inUseMarker) markUnit(ctx context.Context, unit migrationUnit) error {
	switch unit.component {
	case preflight.Proxy:
		return m.markConfigMaps(ctx, preflight.SystemNamespace, kube.KubeProxyConfigMaps()...)
	case preflight.DNS:
		return m.markDNS(ctx)
	case preflight.LoadBalancer:
		return m.markPools(ctx)
	default:
		return m.markIngressClass(ctx, unit.class)
	}
}

func (m inUseMarker) markDNS(ctx context.Context) error {
	err := m.markConfigMaps(ctx, source.DNSConfigNamespace, source.DNSConfigName, source.DNSConfigCustomName)
	for _, svc := range m.cluster.DNSServices() {
		err = errors.Join(err, markObject(ctx, m, m.Client.CoreV1().Services(svc.Namespace), svc.Name))
	}
	return err
}

// markPools marks the namespace and the CRDs of MetalLB's objects, because deleting either deletes the objects.
func (m inUseMarker) markPools(ctx context.Context) error {
	namespace := m.cluster.PoolNamespace()
	err := markObject(ctx, m, m.Client.CoreV1().Namespaces(), namespace)
	err = errors.Join(err, m.markConfigMaps(ctx, namespace, metallb.PoolConfigName))

	markCRD := func(crd *unstructured.Unstructured) error {
		m.setLabel(crd)
		return nil
	}
	for _, input := range source.DefaultInputs() {
		if input.Group == metallb.Group {
			err = errors.Join(err, webhookEditor{m.env}.patchCRD(ctx, input.Resource+"."+input.Group, markCRD))
		}
	}
	return err
}

// markIngressClass marks the IngressClass and the default backend of ingress-nginx. The objects that carry its address
// have a label of their own, by which a revert finds them.
func (m inUseMarker) markIngressClass(ctx context.Context, class string) error {
	err := markObject(ctx, m, m.Client.NetworkingV1().IngressClasses(), class)

	var backend model.ObjectName
	neededByOthers := map[model.ObjectName]bool{}
	for _, takeOver := range m.cluster.TakeOvers() {
		if takeOver.Nginx == nil {
			continue
		}

		name, _ := model.ParseObjectName(takeOver.Nginx.Flags.Value("default-backend-service"))
		if takeOver.Class == class {
			backend = name
		} else if takeOver.SwitchStarted() {
			neededByOthers[name] = true
		}
	}

	m.inUse = m.inUse || neededByOthers[backend]
	return errors.Join(err, m.markBackend(ctx, backend))
}

// markBackend marks a Service and the Deployments behind it, with their ServiceAccounts.
func (m inUseMarker) markBackend(ctx context.Context, name model.ObjectName) error {
	index := slices.IndexFunc(m.cluster.Services, func(svc corev1.Service) bool {
		return svc.Namespace == name.Namespace && svc.Name == name.Name
	})
	if index < 0 {
		return nil
	}

	err := markObject(ctx, m, m.Client.CoreV1().Services(name.Namespace), name.Name)
	for _, d := range m.cluster.Deployments {
		if d.Namespace != name.Namespace || !preflight.SelectsPods(&m.cluster.Services[index], d.Spec.Template.Labels) {
			continue
		}

		err = errors.Join(err, markObject(ctx, m, m.Client.AppsV1().Deployments(d.Namespace), d.Name))
		if account := d.Spec.Template.Spec.ServiceAccountName; account != "" {
			err = errors.Join(err, markObject(ctx, m, m.Client.CoreV1().ServiceAccounts(d.Namespace), account))
		}
	}
	return err
}

func (m inUseMarker) markConfigMaps(ctx context.Context, namespace string, names ...string) (err error) {
	for _, name := range names {
		err = errors.Join(err, markObject(ctx, m, m.Client.CoreV1().ConfigMaps(namespace), name))
	}
	return err
}

func markObject[T metav1.Object](ctx context.Context, m inUseMarker, api patchClient[T], name string) error {
	return ignoreNotFound(mutateObject(ctx, m.env, api, name, func(obj T) { m.setLabel(obj) }))
}

func (m inUseMarker) setLabel(obj metav1.Object) {
	labels := map[string]string{inUseLabel: "true"}
	maps.Copy(labels, obj.GetLabels())
	if !m.inUse {
		delete(labels, inUseLabel)
	}

	if len(labels) == 0 {
		labels = nil
	}
	obj.SetLabels(labels)
}
