package inventory

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

// accountReader is a Reader that gets as much from an API as the rights of a user allow. It returns no
// source.UnreadableError, and remembers the missing rights instead.
type accountReader struct {
	api        source.Reader
	namespaces []string // that are tried if a list of the whole cluster is refused
	usesBGP    func() bool

	mu                  sync.Mutex                // guards all below while objects arrive
	allowedNamespaces   map[string][]string       // the resources that were refused, each with the namespaces in which it was read
	forbiddenConfigMaps map[model.ObjectName]bool // the ConfigMaps that were refused
}

func newAccountReader(ctx context.Context, api source.Reader, namespaces []string) *accountReader {
	return &accountReader{
		api:                 api,
		namespaces:          namespaces,
		allowedNamespaces:   map[string][]string{},
		forbiddenConfigMaps: map[model.ObjectName]bool{},
		usesBGP: sync.OnceValue(func() (uses bool) {
			err := api.Each(ctx, source.BGPKinds()[0].Kind, source.Query{}, func(source.Object) { uses = true })
			return uses || (err != nil && !source.IsUnreadable(err))
		}),
	}
}

func (a *accountReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	switch {
	case k.IsOneOf(source.ConfigMapKind):
		return a.eachConfigMap(ctx, q, yield)
	case k.Group == model.GatewayGroup: // another controller may use older definitions than minato can
		k.Versions = []string{"v1", "v1beta1", "v1alpha3", "v1alpha2"}
	case slices.ContainsFunc(source.BGPKinds()[1:], func(b source.BGPKind) bool { return b.IsOneOf(k) }) && !a.usesBGP():
		return nil // so an account needs no right to these in a cluster without BGPAdvertisements
	}

	if err := a.api.Each(ctx, k, q, yield); !source.IsUnreadable(err) {
		return err
	}

	a.recordForbidden(k)
	if !k.IsNamespaced() || k.Group == metallb.Group { // a part of the pools is of no use
		return nil
	}

	for _, q.Namespace = range a.namespaces {
		err := a.api.Each(ctx, k, q, yield)
		if source.IsUnreadable(err) && k.IsOneOf(source.EndpointSliceKind) {
			err = a.eachEndpointsAsSlice(ctx, q, yield)
		}
		if err == nil {
			a.recordForbidden(k, q.Namespace)
		} else if !source.IsUnreadable(err) {
			return fmt.Errorf("in namespace %s: %w", q.Namespace, err)
		}
	}
	return nil
}

// eachConfigMap misses only the Corefile. Without the right to the other ConfigMaps, the usual defaults count.
func (a *accountReader) eachConfigMap(ctx context.Context, q source.Query, yield func(source.Object)) error {
	err := a.api.Each(ctx, source.ConfigMapKind, q, yield)
	// some roles may list, but not get
	if source.IsUnreadable(err) && q.IsSingleObject() && q.Namespace != model.DNSService.Namespace {
		err = a.api.Each(ctx, source.ConfigMapKind, source.Query{Namespace: q.Namespace, Fields: "metadata.name=" + q.Name},
			yield)
	}

	switch isMainConfig := q.Name == source.DNSConfigName; {
	case isMainConfig && source.IsUnreadable(err):
		a.recordForbidden(source.ConfigMapKind)
	case isMainConfig && err == nil:
		q.Name = source.RKE2DNSConfigName
		return a.eachConfigMap(ctx, q, func(o source.Object) {
			renamed := *o.(*corev1.ConfigMap)
			renamed.Name = source.DNSConfigName
			yield(&renamed)
		})
	case !source.IsUnreadable(err):
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.forbiddenConfigMaps[model.ObjectName{Namespace: q.Namespace, Name: q.Name}] = true
	return nil
}

// recordForbidden records that a kind may not be listed in the whole cluster, and the namespaces in which it was.
func (a *accountReader) recordForbidden(k source.Kind, allowedIn ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.allowedNamespaces[k.Resource] = append(a.allowedNamespaces[k.Resource], allowedIn...)
}

// canRead reports whether a resource was read in a namespace or, if that is empty, in the whole cluster.
func (a *accountReader) canRead(resource, namespace string) bool {
	allowed, forbidden := a.allowedNamespaces[resource]
	return !forbidden || slices.Contains(allowed, namespace)
}

func (a *accountReader) canReadServices(namespace string) bool {
	return a.canRead(source.ServiceKind.Resource, namespace) && a.canRead(source.EndpointSliceKind.Resource, namespace)
}

// unseenReason is an Unseen.
func (a *accountReader) unseenReason(o model.ObjectRef) string {
	seen := a.canRead(cmp.Or(gatewayResource(o.Kind), source.NamespaceKind.Resource), o.Namespace)
	if o.Kind == source.ConfigMapKind.Name {
		seen = !a.forbiddenConfigMaps[o.ObjectName]
	}
	if seen {
		return ""
	}
	return "this account may not read it"
}

// missingPermission is an Unseen for the objects that a question can name.
func (a *accountReader) missingPermission(o model.ObjectRef) string {
	resource := cmp.Or(gatewayResource(o.Kind), map[string]string{"Ingress": "ingresses", "Node": "nodes"}[o.Kind])
	if a.canRead(resource, o.Namespace) {
		return ""
	}
	return "this account may not list " + source.DescribeScope(resource, o.Namespace)
}
