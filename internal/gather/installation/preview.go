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
	// ConfigMapSearchError is the API's answer if the account may not look for the ConfigMap of ingress-nginx.
	ConfigMapSearchError string
}

// Preview reads the cluster as an Ingress pod with these flags would. class is its --ingress-class.
func (c *Cluster) Preview(ctx context.Context, class string, policy model.IngressPolicy) (Preview, error) {
	r := &previewReader{Cluster: c, certificate: sync.OnceValues(c.standInCertificate)}
	s, _, err := source.Load(ctx, r, source.LoadOptions{
		Components:   source.Components{Ingresses: true},
		Restrictions: source.AdminRestrictions{IngressClass: class, IngressPolicy: policy},
		// Without the list of all certificates, only those in use are read.
		Omit: func(in source.Input) bool {
			return in.IsOneOf(source.EndpointSliceKind) || (in.IsOneOf(source.SecretKind) && in.DiffRefs == nil)
		},
	})
	refused, _ := r.refused.Load().(string)
	return Preview{s, refused}, err
}

// previewReader repeats the lists that a Cluster has read, and makes up the objects that cannot be seen.
type previewReader struct {
	*Cluster
	certificate func() (map[string][]byte, error)
	refused     atomic.Value // see Preview.ConfigMapSearchError
}

func (r *previewReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	if k.IsOneOf(source.IngressKind, source.IngressClassKind, source.ServiceKind) {
		return r.listed.Each(ctx, k, q, yield)
	}

	switch err := r.reader.Each(ctx, k, q, yield); {
	case !source.IsUnreadable(err):
		return err
	case !q.IsSingleObject():
		r.refused.Store(err.Error())
		return nil
	}

	standIn, err := r.standIn(k, model.ObjectName{Namespace: q.Namespace, Name: q.Name})
	if err == nil {
		r.MarkUnread(k.Name, model.NameOf(standIn), r.whyUnread)
		yield(standIn)
	}
	return err
}

func (r *previewReader) standIn(k source.Kind, name model.ObjectName) (o source.Object, err error) {
	o = k.NewObject()
	o.SetNamespace(name.Namespace)
	o.SetName(name.Name)
	if secret, ok := o.(*corev1.Secret); ok {
		secret.Data = r.standInUsers(name)
		if secret.Data == nil {
			secret.Data, err = r.certificate()
		}
	}
	return o, err
}

// files is a Reader that never says that a named object does not exist: manifests are often only a part of a cluster.
type files struct{ written source.MemoryReader }

func (f files) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	missing := q.IsSingleObject()
	err := f.written.Each(ctx, k, q, func(o source.Object) { missing = false; yield(o) })
	if missing && err == nil {
		return &source.UnreadableError{Kind: k, Err: errors.New(ReasonNotInFiles)}
	}
	return err
}
