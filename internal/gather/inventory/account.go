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

// accountReader is a source.Reader that reads as much as the user's RBAC permissions allow. Instead of returning a
// source.UnreadableError, it records the missing permission.
type accountReader struct {
	api                source.Reader
	fallbackNamespaces []string // tried one by one if a cluster-wide list is forbidden
	usesBGP            func() bool

	mu sync.Mutex // guards the fields below while objects are being read
	// allowedNamespaces has an entry for each resource whose cluster-wide list was forbidden. The value lists the
	// namespaces in which the resource could be read.
	allowedNamespaces   map[string][]string
	forbiddenConfigMaps map[model.ObjectName]bool
}

func newAccountReader(ctx context.Context, api source.Reader, namespaces []string) *accountReader {
	return &accountReader{
		api:                 api,
		fallbackNamespaces:  namespaces,
		allowedNamespaces:   map[string][]string{},
		forbiddenConfigMaps: map[model.ObjectName]bool{},
		usesBGP: sync.OnceValue(func() (uses bool) {
			err := api.Each(ctx, source.BGPKinds()[0].Kind, source.Query{}, func(source.Object) { uses = true })
			return uses || (err != nil && !source.IsUnreadable(err))
		}),
	}
}

// Each yields the objects that the account may read. If the query is forbidden, it records that and tries a.namespaces
// one by one.
func (a *accountReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	isKind := func(b source.BGPKind) bool { return b.IsOneOf(k) }
	switch {
	case k.IsOneOf(source.ConfigMapKind):
		return a.eachConfigMap(ctx, q, yield)
	case k.Group == model.GatewayGroup: // another controller may use older CRD versions than minato supports
		k.Versions = []string{"v1", "v1beta1", "v1alpha3", "v1alpha2"}
	case slices.ContainsFunc(source.BGPKinds()[1:], isKind) && !a.usesBGP():
		return nil // without BGPAdvertisements, the account needs no permission for the other BGP kinds
	}

	if err := a.api.Each(ctx, k, q, yield); !source.IsUnreadable(err) {
		return err
	}

	a.recordForbidden(k)
	if !k.IsNamespaced() || k.Group == metallb.Group { // some of MetalLB's objects are of no use without the others
		return nil
	}

	for _, namespace := range a.fallbackNamespaces {
		q.Namespace = namespace
		err := a.api.Each(ctx, k, q, yield)
		if source.IsUnreadable(err) && k.IsOneOf(source.EndpointSliceKind) {
			err = a.eachEndpointsAsSlice(ctx, q, yield)
		}
		if err == nil {
			// Record that the kind is readable in this namespace, although not cluster-wide.
			a.recordForbidden(k, q.Namespace)
		} else if !source.IsUnreadable(err) {
			return fmt.Errorf("in namespace %s: %w", q.Namespace, err)
		}
	}
	return nil
}

// eachConfigMap yields the ConfigMaps of a query. If CoreDNS's ConfigMap is forbidden, it records a missing permission.
// Any other forbidden ConfigMap is only remembered by name, and its defaults apply. RKE2 names the CoreDNS ConfigMap
// differently, so that one is yielded under the standard name.
func (a *accountReader) eachConfigMap(ctx context.Context, q source.Query, yield func(source.Object)) error {
	err := a.api.Each(ctx, source.ConfigMapKind, q, yield)
	if source.IsUnreadable(err) && q.IsSingleObject() && q.Namespace != model.DNSService.Namespace {
		// Some roles allow list, but not get.
		listQuery := source.Query{Namespace: q.Namespace, Fields: "metadata.name=" + q.Name}
		err = a.api.Each(ctx, source.ConfigMapKind, listQuery, yield)
	}

	isMainConfig := q.Name == source.DNSConfigName
	switch {
	case isMainConfig && source.IsUnreadable(err):
		a.recordForbidden(source.ConfigMapKind)
	case isMainConfig && err == nil:
		// Also look for the CoreDNS ConfigMap under the name that RKE2 uses.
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

// recordForbidden records that a kind may not be listed cluster-wide. allowedIn are namespaces in which it could be
// listed.
func (a *accountReader) recordForbidden(k source.Kind, allowedIn ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.allowedNamespaces[k.Resource] = append(a.allowedNamespaces[k.Resource], allowedIn...)
}

// canRead reports whether a resource was read in a namespace, or cluster-wide if namespace is empty.
func (a *accountReader) canRead(resource, namespace string) bool {
	allowed, forbidden := a.allowedNamespaces[resource]
	return !forbidden || slices.Contains(allowed, namespace)
}

func (a *accountReader) canReadServices(namespace string) bool {
	return a.canRead(source.ServiceKind.Resource, namespace) && a.canRead(source.EndpointSliceKind.Resource, namespace)
}

// unseenReason returns why an object may exist although it was not read, or "" if the account could have read it. It is
// used for the objects that Gateways, routes and classes refer to.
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

// missingPermission names the permission that the account lacks to list an Ingress, a Node or a Gateway API object. It
// returns "" if none is lacking.
func (a *accountReader) missingPermission(o model.ObjectRef) string {
	resource := cmp.Or(gatewayResource(o.Kind), map[string]string{"Ingress": "ingresses", "Node": "nodes"}[o.Kind])
	if a.canRead(resource, o.Namespace) {
		return ""
	}
	return "this account may not list " + source.DescribeScope(resource, o.Namespace)
}
