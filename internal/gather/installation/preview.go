package installation

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// Preview is the state of an Ingress pod that has read the cluster.
type Preview struct {
	// Snapshot has no nodes and no endpoints.
	Snapshot *model.Snapshot
	// ConfigMapSearchError is the API's error message if the account may not search for the ConfigMap of ingress-nginx.
	ConfigMapSearchError string
}

// Preview reads the cluster as an Ingress pod with these flags would. class is its --ingress-class.
func (c *Cluster) Preview(ctx context.Context, class string, policy model.IngressPolicy) (Preview, error) {
	r := &previewReader{Cluster: c, certificate: sync.OnceValues(c.placeholderCertificate)}
	s, _, err := source.Load(ctx, r, source.LoadOptions{
		Components:   source.Components{ReadIngresses: true},
		Restrictions: source.AdminRestrictions{IngressClass: class, IngressPolicy: policy},
		// Don't list all Secrets: read only the ones that Ingresses refer to.
		Omit: func(in source.Input) bool {
			return in.IsOneOf(source.EndpointSliceKind) || (in.IsOneOf(source.SecretKind) && in.DiffRefs == nil)
		},
	})
	searchError, _ := r.configMapSearchError.Load().(string)
	return Preview{Snapshot: s, ConfigMapSearchError: searchError}, err
}

// previewReader is the source.Reader for Preview. It serves the lists that the Cluster has already read, and
// substitutes placeholders for unreadable objects.
type previewReader struct {
	*Cluster
	certificate          func() (map[string][]byte, error)
	configMapSearchError atomic.Value // see Preview.ConfigMapSearchError
}

// Each yields the objects of a query. An unreadable object is replaced by a placeholder, and an unreadable list is
// empty.
func (r *previewReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	if k.IsOneOf(source.IngressKind, source.IngressClassKind, source.ServiceKind) {
		return r.listedObjects.Each(ctx, k, q, yield)
	}

	err := r.reader.Each(ctx, k, q, yield)
	switch {
	case !source.IsUnreadable(err):
		return err
	case !q.IsSingleObject():
		r.configMapSearchError.Store(err.Error())
		return nil
	}

	placeholder, err := r.newPlaceholder(k, model.ObjectName{Namespace: q.Namespace, Name: q.Name})
	if err == nil {
		r.MarkUnread(k.Name, model.NameOf(placeholder), r.unreadReason)
		yield(placeholder)
	}
	return err
}

// newPlaceholder returns an empty object to use in place of an unreadable one. A Secret gets a password or a
// certificate.
func (r *previewReader) newPlaceholder(k source.Kind, name model.ObjectName) (o source.Object, err error) {
	o = k.NewObject()
	o.SetNamespace(name.Namespace)
	o.SetName(name.Name)
	if secret, ok := o.(*corev1.Secret); ok {
		secret.Data = r.placeholderAuthData(name)
		if secret.Data == nil {
			secret.Data, err = r.certificate()
		}
	}
	return o, err
}

// manifestReader is a source.Reader for manifests. It reports a missing object as unreadable rather than absent,
// because manifests are often only part of a cluster.
type manifestReader struct{ declared source.MemoryReader }

func (f manifestReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	missing := q.IsSingleObject()
	err := f.declared.Each(ctx, k, q, func(o source.Object) {
		missing = false
		yield(o)
	})
	if missing && err == nil {
		return &source.UnreadableError{Kind: k, Err: errors.New(ReasonNotInFiles)}
	}
	return err
}
