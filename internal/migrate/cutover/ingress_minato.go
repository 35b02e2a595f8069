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

// minatoPods puts minato's Ingress pods into the Services of ingress-nginx, and takes them out.
type minatoPods struct{ ingressMigration }

func (p minatoPods) httpServer() httpServer {
	if p.Deployment == nil {
		return httpServer{}
	}
	return httpServer{p.Deployment.Namespace, p.Deployment.Spec.Selector, 10080, 10443}
}

func (p minatoPods) awaitReady(ctx context.Context) error {
	_, err := p.awaitRollout(ctx, p.Deployment)
	return err
}

func (p minatoPods) start(ctx context.Context) error {
	p.logClassf("pointing the Services of ingress-nginx at the pods of %s", p.Deployment.Name)
	return runSteps(ctx, p.awaitReady, p.markUsed, p.createRole, p.addSlices, p.awaitPropagation)
}

func (p minatoPods) stop(ctx context.Context) error {
	p.logClassf("removing minato's pods from the Services")
	return runSteps(ctx, p.drainEndpoints, p.deleteRole, p.unmarkUsed)
}

// markUsed labels the objects that must outlive ingress-nginx. The Services come first, and lose the label last,
// because a revert finds the class by it after minato was uninstalled.
func (p minatoPods) markUsed(ctx context.Context) error {
	mark := func(o *metav1.ObjectMeta) { metav1.SetMetaDataLabel(o, preflight.UsedByLabelPrefix+p.Class, "true") }
	if err := p.patchServices(ctx, func(s *corev1.Service) { mark(&s.ObjectMeta) }); err != nil {
		return err
	}
	return p.patchNamespaceAndConfigMaps(ctx, mark)
}

func (p minatoPods) unmarkUsed(ctx context.Context) error {
	unmark := func(o *metav1.ObjectMeta) { delete(o.Labels, preflight.UsedByLabelPrefix+p.Class) }
	if err := p.patchNamespaceAndConfigMaps(ctx, unmark); err != nil {
		return err
	}
	return p.patchServices(ctx, func(s *corev1.Service) { unmark(&s.ObjectMeta) })
}

// patchNamespaceAndConfigMaps changes the namespace and the ConfigMaps of ingress-nginx.
func (p minatoPods) patchNamespaceAndConfigMaps(ctx context.Context, change func(*metav1.ObjectMeta)) error {
	core := p.Client.CoreV1()
	err := mutateObject(ctx, p.env, core.Namespaces(), p.nginxNamespace(), func(o *corev1.Namespace) { change(&o.ObjectMeta) })
	for _, flag := range []string{"configmap", "tcp-services-configmap", "udp-services-configmap"} {
		if name, _ := model.ParseObjectName(p.Nginx.Flags.Value(flag)); name.Name != "" && err == nil {
			err = ignoreNotFound(mutateObject(ctx, p.env, core.ConfigMaps(name.Namespace), name.Name,
				func(o *corev1.ConfigMap) { change(&o.ObjectMeta) }))
		}
	}
	return err
}

// roleName names the Role and its binding.
func (p minatoPods) roleName() string { return "minato-moved-" + p.Class }

// sliceSuffix ends the name of the slice that has minato's pods, after that of the Service.
func sliceSuffix(family corev1.IPFamily) string { return "-minato-" + strings.ToLower(string(family)) }

func ipFamilies(svc *corev1.Service) []corev1.IPFamily {
	if len(svc.Spec.IPFamilies) == 0 {
		return []corev1.IPFamily{corev1.IPv4Protocol}
	}
	return svc.Spec.IPFamilies
}

// createRole lets the pods change their slices, and nothing else.
func (p minatoPods) createRole(ctx context.Context) error {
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

	meta := metav1.ObjectMeta{Name: p.roleName()}
	api := p.Client.RbacV1()
	subjects := []rbacv1.Subject{
		{
			Kind:      rbacv1.ServiceAccountKind,
			Namespace: p.Deployment.Namespace,
			Name:      p.Deployment.Spec.Template.Spec.ServiceAccountName,
		}}
	if err := createOrPatch(ctx, p.env, api.Roles(p.nginxNamespace()), &rbacv1.Role{ObjectMeta: meta},
		func(o *rbacv1.Role) { o.Rules = []rbacv1.PolicyRule{rule} }); err != nil {
		return err
	}

	return createOrPatch(ctx, p.env, api.RoleBindings(p.nginxNamespace()), &rbacv1.RoleBinding{
		ObjectMeta: meta,
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: p.roleName()},
	},
		func(o *rbacv1.RoleBinding) { o.Subjects = subjects })
}

func (p minatoPods) deleteRole(ctx context.Context) error {
	api := p.Client.RbacV1()
	return p.retry(ctx, "delete Role "+p.roleName(), func() error {
		return errors.Join(ignoreNotFound(api.RoleBindings(p.nginxNamespace()).Delete(ctx, p.roleName(), metav1.DeleteOptions{})),
			ignoreNotFound(api.Roles(p.nginxNamespace()).Delete(ctx, p.roleName(), metav1.DeleteOptions{})))
	})
}

// createClient is the client of one kind of object.
type createClient[T metav1.Object] interface {
	patchClient[T]
	Create(context.Context, T, metav1.CreateOptions) (T, error)
}

// createOrPatch creates an object with a change, or makes that change in the object that exists.
func createOrPatch[T metav1.Object](ctx context.Context, env *env, api createClient[T], obj T, change func(T)) error {
	change(obj)
	exists := false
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

// addSlices makes the slices without endpoints, and waits for the pods' leader to write those. That shows that it will
// also follow when pods are replaced.
func (p minatoPods) addSlices(ctx context.Context) error {
	for _, s := range p.Services {
		ports, _ := p.MapPorts(s)
		for _, family := range ipFamilies(s) {
			if err := createOrPatch(ctx, p.env, p.Client.DiscoveryV1().EndpointSlices(s.Namespace), &discoveryv1.EndpointSlice{
				ObjectMeta:  sliceMeta(s, s.Name+sliceSuffix(family), p.Deployment.Name),
				AddressType: discoveryv1.AddressType(family),
			}, func(o *discoveryv1.EndpointSlice) {
				o.Labels[discoveryv1.LabelManagedBy], o.Ports = p.Deployment.Name, ports
			}); err != nil {
				return err
			}
		}
	}

	return p.retryWithSlices(ctx, "wait for", func(_ *corev1.Service, all []discoveryv1.EndpointSlice) error {
		for _, slice := range slicesManagedBy(all, p.Deployment.Name) {
			if len(slice.Ports) > 0 && !hasReadyEndpoint(slice) {
				return fmt.Errorf("the pods of %s have written no ready endpoint into EndpointSlice %s; their log may say why, "+
					"and their release must match this binary's", p.Deployment.Name, slice.Name)
			}
		}
		return nil
	})
}

// drainEndpoints takes the slices away from the pods' leader, and deletes them after their endpoints were terminating for a
// while.
func (p minatoPods) drainEndpoints(ctx context.Context) error {
	var suffixes []string
	for _, s := range p.Services {
		for _, family := range ipFamilies(s) {
			err := mutateObject(ctx, p.env, p.Client.DiscoveryV1().EndpointSlices(s.Namespace), s.Name+sliceSuffix(family),
				func(o *discoveryv1.EndpointSlice) {
					metav1.SetMetaDataLabel(&o.ObjectMeta, discoveryv1.LabelManagedBy, fieldManager)
					o.Endpoints = slices.DeleteFunc(o.Endpoints, func(e discoveryv1.Endpoint) bool {
						return !ptr.Deref(e.Conditions.Serving, true) || p.Deployment == nil
					})
					for i := range o.Endpoints {
						o.Endpoints[i].Conditions = terminatingConditions()
					}
				})
			if err == nil {
				suffixes = append(suffixes, sliceSuffix(family))
			} else if !apierrors.IsNotFound(err) {
				return err
			}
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
