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

// account is a Reader that gets as much from an API as the rights of a user allow. It returns no
// source.UnreadableError, and remembers the missing rights instead.
type account struct {
	api        source.Reader
	namespaces []string // that are tried if a list of the whole cluster is refused
	usesBGP    func() bool

	mu     sync.Mutex                // guards all below while objects arrive
	partly map[string][]string       // the resources that were refused, each with the namespaces in which it was read
	hidden map[model.ObjectName]bool // the ConfigMaps that were refused
}

func newAccount(ctx context.Context, api source.Reader, namespaces []string) *account {
	return &account{
		api:        api,
		namespaces: namespaces,
		partly:     map[string][]string{},
		hidden:     map[model.ObjectName]bool{},
		usesBGP: sync.OnceValue(func() (uses bool) {
			err := api.Each(ctx, source.BGPKinds()[0].Kind, source.Query{}, func(source.Object) { uses = true })
			return uses || (err != nil && !source.IsUnreadable(err))
		}),
	}
}

func (a *account) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	switch {
	case k.IsOneOf(source.ConfigMapKind):
		return a.configMaps(ctx, q, yield)
	case k.Group == model.GatewayGroup: // another controller may use older definitions than minato can
		k.Versions = []string{"v1", "v1beta1", "v1alpha3", "v1alpha2"}
	case slices.ContainsFunc(source.BGPKinds()[1:], func(b source.BGPKind) bool { return b.IsOneOf(k) }) && !a.usesBGP():
		return nil // so an account needs no right to these in a cluster without BGPAdvertisements
	}

	if err := a.api.Each(ctx, k, q, yield); !source.IsUnreadable(err) {
		return err
	}

	a.refused(k)
	if !k.IsNamespaced() || k.Group == metallb.Group { // a part of the pools is of no use
		return nil
	}

	for _, q.Namespace = range a.namespaces {
		err := a.api.Each(ctx, k, q, yield)
		if source.IsUnreadable(err) && k.IsOneOf(source.EndpointSliceKind) {
			err = a.endpoints(ctx, q, yield)
		}
		if err == nil {
			a.refused(k, q.Namespace)
		} else if !source.IsUnreadable(err) {
			return fmt.Errorf("in namespace %s: %w", q.Namespace, err)
		}
	}
	return nil
}

// configMaps misses only the Corefile. Without the right to the other ConfigMaps, the usual defaults count.
func (a *account) configMaps(ctx context.Context, q source.Query, yield func(source.Object)) error {
	err := a.api.Each(ctx, source.ConfigMapKind, q, yield)
	// some roles may list, but not get
	if source.IsUnreadable(err) && q.IsSingleObject() && q.Namespace != model.DNSService.Namespace {
		err = a.api.Each(ctx, source.ConfigMapKind, source.Query{Namespace: q.Namespace, Fields: "metadata.name=" + q.Name},
			yield)
	}

	switch main := q.Name == source.DNSConfigName; {
	case main && source.IsUnreadable(err):
		a.refused(source.ConfigMapKind)
	case main && err == nil:
		q.Name = source.RKE2DNSConfigName
		return a.configMaps(ctx, q, func(o source.Object) {
			renamed := *o.(*corev1.ConfigMap)
			renamed.Name = source.DNSConfigName
			yield(&renamed)
		})
	case !source.IsUnreadable(err):
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.hidden[model.ObjectName{Namespace: q.Namespace, Name: q.Name}] = true
	return nil
}

// refused records that a kind may not be listed in the whole cluster, and the namespaces in which it was.
func (a *account) refused(k source.Kind, except ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.partly[k.Resource] = append(a.partly[k.Resource], except...)
}

// sees reports whether a resource was read in a namespace or, if that is empty, in the whole cluster.
func (a *account) sees(resource, namespace string) bool {
	only, refused := a.partly[resource]
	return !refused || slices.Contains(only, namespace)
}

func (a *account) seesServices(namespace string) bool {
	return a.sees(source.ServiceKind.Resource, namespace) && a.sees(source.EndpointSliceKind.Resource, namespace)
}

// unseen is an Unseen.
func (a *account) unseen(o model.ObjectRef) string {
	seen := a.sees(cmp.Or(resourceOf(o.Kind), source.NamespaceKind.Resource), o.Namespace)
	if o.Kind == source.ConfigMapKind.Name {
		seen = !a.hidden[o.ObjectName]
	}
	if seen {
		return ""
	}
	return "this account may not read it"
}

// missingRight is an Unseen for the objects that a question can name.
func (a *account) missingRight(o model.ObjectRef) string {
	resource := cmp.Or(resourceOf(o.Kind), map[string]string{"Ingress": "ingresses", "Node": "nodes"}[o.Kind])
	if a.sees(resource, o.Namespace) {
		return ""
	}
	return "this account may not list " + source.DescribeScope(resource, o.Namespace)
}
