package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
)

// minatoProvider adds minato's Ingress pods to the Services of ingress-nginx, and removes them again.
type minatoProvider struct{ ingressMigration }

func (p minatoProvider) controllerPods() controllerPods {
	if p.Deployment == nil {
		return controllerPods{}
	}
	return controllerPods{
		namespace: p.Deployment.Namespace,
		selector:  p.Deployment.Spec.Selector,
		httpPort:  10080,
		httpsPort: 10443,
	}
}

func (p minatoProvider) awaitReady(ctx context.Context) error {
	_, err := p.awaitRollout(ctx, p.Deployment)
	return err
}

func (p minatoProvider) start(ctx context.Context) error {
	p.logClassf("pointing the Services of ingress-nginx at the pods of %s", p.Deployment.Name)
	return runSteps(ctx, p.awaitReady, p.protectNginxObjects, p.createRole, p.addSlices, p.awaitPropagation)
}

func (p minatoProvider) stop(ctx context.Context) error {
	p.logClassf("removing minato's pods from the Services")
	return runSteps(ctx, p.drainEndpoints, p.deleteRole, p.unprotectNginxObjects)
}

// protectNginxObjects labels the Services, ConfigMaps and namespace of ingress-nginx, which minato still needs after
// ingress-nginx is uninstalled. The Services get the label first and lose it last, because a revert without minato's
// pods finds the Ingress class only through the label on a Service.
func (p minatoProvider) protectNginxObjects(ctx context.Context) error {
	mark := func(meta *metav1.ObjectMeta) {
		metav1.SetMetaDataLabel(meta, preflight.UsedByLabelPrefix+p.Class, "true")
	}
	if err := p.patchServices(ctx, func(s *corev1.Service) { mark(&s.ObjectMeta) }); err != nil {
		return err
	}
	return p.patchNamespaceAndConfigMaps(ctx, mark)
}

func (p minatoProvider) unprotectNginxObjects(ctx context.Context) error {
	unmark := func(o *metav1.ObjectMeta) { delete(o.Labels, preflight.UsedByLabelPrefix+p.Class) }
	if err := p.patchNamespaceAndConfigMaps(ctx, unmark); err != nil {
		return err
	}
	return p.patchServices(ctx, func(s *corev1.Service) { unmark(&s.ObjectMeta) })
}

// patchNamespaceAndConfigMaps applies change to the metadata of ingress-nginx's namespace and of the ConfigMaps named
// in its flags. Missing ConfigMaps are skipped.
func (p minatoProvider) patchNamespaceAndConfigMaps(ctx context.Context, change func(*metav1.ObjectMeta)) error {
	core := p.Client.CoreV1()
	err := mutateObject(ctx, p.env, core.Namespaces(), p.nginxNamespace(), func(ns *corev1.Namespace) {
		change(&ns.ObjectMeta)
	})
	if err != nil {
		return err
	}

	for _, flag := range []string{"configmap", "tcp-services-configmap", "udp-services-configmap"} {
		ref, _ := model.ParseObjectName(p.Nginx.Flags.Value(flag))
		if ref.Name == "" {
			continue
		}

		err := mutateObject(ctx, p.env, core.ConfigMaps(ref.Namespace), ref.Name, func(configMap *corev1.ConfigMap) {
			change(&configMap.ObjectMeta)
		})
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

func (p minatoProvider) roleName() string { return "minato-moved-" + p.Class }

// sliceSuffix returns the name suffix of the EndpointSlice that lists minato's pods, as in "-minato-ipv4".
func sliceSuffix(family corev1.IPFamily) string { return "-minato-" + strings.ToLower(string(family)) }

func ipFamilies(svc *corev1.Service) []corev1.IPFamily {
	if len(svc.Spec.IPFamilies) == 0 {
		return []corev1.IPFamily{corev1.IPv4Protocol}
	}
	return svc.Spec.IPFamilies
}

// createRole creates a Role and RoleBinding that allow minato's pods to patch their own EndpointSlices, and nothing
// else.
func (p minatoProvider) createRole(ctx context.Context) error {
	rule := rbacv1.PolicyRule{
		APIGroups: []string{discoveryv1.GroupName},
		Resources: []string{"endpointslices"},
		Verbs:     []string{"patch"},
	}
	for _, s := range p.Services {
		for _, family := range ipFamilies(s) {
			rule.ResourceNames = append(rule.ResourceNames, s.Name+sliceSuffix(family))
		}
	}

	api := p.Client.RbacV1()
	meta := metav1.ObjectMeta{Name: p.roleName()}
	err := createOrPatch(ctx, p.env, api.Roles(p.nginxNamespace()), &rbacv1.Role{ObjectMeta: meta}, func(r *rbacv1.Role) {
		r.Rules = []rbacv1.PolicyRule{rule}
	})
	if err != nil {
		return err
	}

	subjects := []rbacv1.Subject{{
		Kind:      rbacv1.ServiceAccountKind,
		Namespace: p.Deployment.Namespace,
		Name:      p.Deployment.Spec.Template.Spec.ServiceAccountName,
	}}
	binding := &rbacv1.RoleBinding{
		ObjectMeta: meta,
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: p.roleName()},
	}
	return createOrPatch(ctx, p.env, api.RoleBindings(p.nginxNamespace()), binding, func(b *rbacv1.RoleBinding) {
		b.Subjects = subjects
	})
}

func (p minatoProvider) deleteRole(ctx context.Context) error {
	api := p.Client.RbacV1()
	return p.retry(ctx, "delete Role "+p.roleName(), func() error {
		bindingErr := api.RoleBindings(p.nginxNamespace()).Delete(ctx, p.roleName(), metav1.DeleteOptions{})
		roleErr := api.Roles(p.nginxNamespace()).Delete(ctx, p.roleName(), metav1.DeleteOptions{})
		return errors.Join(ignoreNotFound(bindingErr), ignoreNotFound(roleErr))
	})
}

// creatingClient is the part of a typed Kubernetes client that createOrPatch needs.
type creatingClient[T metav1.Object] interface {
	patchClient[T]
	Create(context.Context, T, metav1.CreateOptions) (T, error)
}

// createOrPatch applies change to obj and creates it. If the object already exists, it applies change to the existing
// one instead.
func createOrPatch[T metav1.Object](ctx context.Context, env *env, api creatingClient[T], obj T, change func(T)) error {
	change(obj)

	var exists bool
	err := env.retry(ctx, "create "+obj.GetName(), func() error {
		_, err := api.Create(ctx, obj, metav1.CreateOptions{FieldManager: fieldManager})
		exists = apierrors.IsAlreadyExists(err)
		if exists {
			return nil
		}
		return err
	})
	if exists {
		return mutateObject(ctx, env, api, obj.GetName(), change)
	}
	return err
}

// addSlices adds empty EndpointSlices to the Services of ingress-nginx, and waits until the leader among minato's pods
// has filled them in. This proves that the leader is able to keep them up to date.
func (p minatoProvider) addSlices(ctx context.Context) error {
	for _, svc := range p.Services {
		api := p.Client.DiscoveryV1().EndpointSlices(svc.Namespace)
		ports, _ := p.MapPorts(svc)
		for _, family := range ipFamilies(svc) {
			slice := &discoveryv1.EndpointSlice{
				ObjectMeta:  sliceMeta(svc, svc.Name+sliceSuffix(family), p.Deployment.Name),
				AddressType: discoveryv1.AddressType(family),
			}
			err := createOrPatch(ctx, p.env, api, slice, func(s *discoveryv1.EndpointSlice) {
				s.Labels[discoveryv1.LabelManagedBy] = p.Deployment.Name
				s.Ports = ports
			})
			if err != nil {
				return err
			}
		}
	}

	return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, endpointSlices []discoveryv1.EndpointSlice) error {
		for _, slice := range slicesManagedBy(endpointSlices, p.Deployment.Name) {
			if len(slice.Ports) > 0 && !hasReadyEndpoint(slice) {
				return fmt.Errorf("the pods of %s have written no ready endpoint into EndpointSlice %s; their log may say why, "+
					"and their release must match this binary's", p.Deployment.Name, slice.Name)
			}
		}
		return nil
	})
}

// drainEndpoints marks minato's pods as terminating in the Services of ingress-nginx. It deletes their EndpointSlices
// once Service proxies and load balancers have had time to notice.
func (p minatoProvider) drainEndpoints(ctx context.Context) error {
	markTerminating := func(slice *discoveryv1.EndpointSlice) {
		// Change the managed-by label, so that minato's leader pod stops updating the slice.
		metav1.SetMetaDataLabel(&slice.ObjectMeta, discoveryv1.LabelManagedBy, fieldManager)
		// Drop the endpoints that do not serve, or all of them if minato has been uninstalled.
		slice.Endpoints = slices.DeleteFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return !ptr.Deref(e.Conditions.Serving, true) || p.Deployment == nil
		})
		for i := range slice.Endpoints {
			slice.Endpoints[i].Conditions = terminatingConditions()
		}
	}

	var suffixes []string
	for _, svc := range p.Services {
		api := p.Client.DiscoveryV1().EndpointSlices(svc.Namespace)
		for _, family := range ipFamilies(svc) {
			err := mutateObject(ctx, p.env, api, svc.Name+sliceSuffix(family), markTerminating)
			if apierrors.IsNotFound(err) {
				continue
			}
			if err != nil {
				return err
			}
			suffixes = append(suffixes, sliceSuffix(family))
		}
	}

	if len(suffixes) == 0 {
		return nil
	}
	if err := p.awaitPropagation(ctx); err != nil {
		return err
	}
	return p.deleteSlices(ctx, suffixes...)
}
