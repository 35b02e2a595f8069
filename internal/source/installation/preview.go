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
	// SearchRefused is the API's answer if the account may not look for the ConfigMap of ingress-nginx.
	SearchRefused string
}

// Preview reads the cluster as an Ingress pod with these flags would. class is its --ingress-class.
func (c *Cluster) Preview(ctx context.Context, class string, policy model.IngressPolicy) (Preview, error) {
	r := &previewReader{Cluster: c, certificate: sync.OnceValues(c.standInCertificate)}
	s, _, err := source.Load(ctx, r, source.Options{Jobs: source.Jobs{Ingresses: true},
		Policy: source.Policy{IngressClass: class, IngressPolicy: policy},
		// Without the list of all certificates, only those in use are read.
		Omit: func(in source.Input) bool {
			return in.Is(source.SliceKind) || in.Is(source.SecretKind) && in.Names == nil
		}})
	refused, _ := r.refused.Load().(string)
	return Preview{s, refused}, err
}

// previewReader repeats the lists that a Cluster has read, and makes up the objects that cannot be seen.
type previewReader struct {
	*Cluster
	certificate func() (map[string][]byte, error)
	refused     atomic.Value // see Preview.SearchRefused
}

func (r *previewReader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	if k.Is(source.IngressKind, source.IngressClassKind, source.ServiceKind) {
		return r.listed.Each(ctx, k, q, yield)
	}
	switch err := r.reader.Each(ctx, k, q, yield); {
	case !source.IsUnread(err):
		return err
	case !q.One():
		r.refused.Store(err.Error())
		return nil
	}
	standIn, err := r.standIn(k, model.ObjectName{Namespace: q.Namespace, Name: q.Name})
	if err == nil {
		r.Skip(k.Name, model.NameOf(standIn), r.whyUnread)
		yield(standIn)
	}
	return err
}

func (r *previewReader) standIn(k source.Kind, name model.ObjectName) (o source.Object, err error) {
	o = k.New()
	o.SetNamespace(name.Namespace)
	o.SetName(name.Name)
	if secret, ok := o.(*corev1.Secret); ok {
		if secret.Data = r.standInUsers(name); secret.Data == nil {
			secret.Data, err = r.certificate()
		}
	}
	return o, err
}

// files is a Reader that never says that a named object does not exist: manifests are often only a part of a cluster.
type files struct{ written source.Memory }

func (f files) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	missing := q.One()
	err := f.written.Each(ctx, k, q, func(o source.Object) { missing = false; yield(o) })
	if missing && err == nil {
		return &source.Unread{Kind: k, Err: errors.New(NotInFiles)}
	}
	return err
}
