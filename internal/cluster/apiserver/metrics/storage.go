package metrics

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/registry/rest"
	"k8s.io/metrics/pkg/apis/metrics"
)

// storage serves the metrics of nodes or pods, read-only.
type storage struct {
	rest.TableConvertor
	resource, kind         string
	namespaced             bool
	emptyObject, emptyList runtime.Object
	listMetrics            func(context.Context, labels.Selector, fields.Selector) ([]runtime.Object, error)
}

var _ interface {
	rest.Lister
	rest.Getter
	rest.Scoper
	rest.SingularNameProvider
} = storage{}

func (s storage) New() runtime.Object     { return s.emptyObject.DeepCopyObject() }
func (s storage) NewList() runtime.Object { return s.emptyList.DeepCopyObject() }
func (s storage) Destroy()                {}
func (s storage) NamespaceScoped() bool   { return s.namespaced }
func (s storage) GetSingularName() string { return "" }
func (s storage) Kind() string            { return s.kind }

func (s storage) List(ctx context.Context, options *internalversion.ListOptions) (runtime.Object, error) {
	byLabel := labels.Everything()
	byField := fields.Everything()
	if options != nil && options.LabelSelector != nil {
		byLabel = options.LabelSelector
	}
	if options != nil && options.FieldSelector != nil {
		byField = options.FieldSelector
	}

	found, err := s.listMetrics(ctx, byLabel, byField)
	if err != nil {
		return nil, err
	}

	list := s.NewList()
	return list, meta.SetList(list, found)
}

func (s storage) Get(ctx context.Context, name string, _ *metav1.GetOptions) (runtime.Object, error) {
	found, err := s.listMetrics(ctx, labels.Everything(), fields.OneTermEqualSelector("metadata.name", name))
	if err == nil && len(found) == 0 {
		err = apierrors.NewNotFound(metrics.Resource(s.resource), name)
	}
	if err != nil {
		return nil, err
	}
	return found[0], nil
}
