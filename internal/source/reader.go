package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apifields "k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/model"
)

// Reader provides the objects of a cluster. It is safe for concurrent use.
type Reader interface {
	// Each calls yield for every object that matches q. yield must not modify the objects. A kind that the cluster does
	// not serve has no objects. Each returns an *UnreadableError if objects may exist but cannot be read.
	Each(ctx context.Context, k Kind, q Query, yield func(Object)) error
}

// UnreadableError reports that objects of a kind may exist, but cannot be read.
type UnreadableError struct {
	Kind Kind
	Err  error // usually a Forbidden error from the API
}

func (u *UnreadableError) Error() string { return u.Err.Error() }
func (u *UnreadableError) Unwrap() error { return u.Err }

// IsUnreadable reports whether err is or wraps an *UnreadableError.
func IsUnreadable(err error) bool {
	_, ok := errors.AsType[*UnreadableError](err)
	return ok
}

// Query selects objects of one kind. An empty field matches everything. Labels and Fields are selectors in the syntax
// of the API.
type Query struct{ Namespace, Name, Labels, Fields string }

// QueryByName returns the Query for one object.
func QueryByName(n model.ObjectName) Query { return Query{Namespace: n.Namespace, Name: n.Name} }

// IsSingleObject reports whether q selects one object by namespace and name. Such a query needs the RBAC verb get
// rather than list.
func (q Query) IsSingleObject() bool { return q.Namespace != "" && q.Name != "" }

// WrapError wraps an error from a Reader with a description of the request that failed.
func (q Query) WrapError(k Kind, err error) error {
	if q.IsSingleObject() {
		return fmt.Errorf("read %s %s/%s: %w", k.Name, q.Namespace, q.Name, err)
	}
	return fmt.Errorf("list %s: %w", DescribeScope(k.Resource, q.Namespace), err)
}

// DescribeScope describes a list request for messages, for example "pods in namespace default".
func DescribeScope(resource, namespace string) string {
	if namespace == "" {
		return resource + " in the whole cluster"
	}
	return resource + " in namespace " + namespace
}

// Matcher returns a function that reports whether an object matches q, as the API server would. It fails if q has an
// invalid selector, or selects on a field that this package does not support.
func (q Query) Matcher() (func(Object) bool, error) {
	byLabel, labelErr := labels.Parse(q.Labels)
	byField, fieldErr := apifields.ParseSelector(q.Fields)
	if err := cmp.Or(labelErr, fieldErr); err != nil {
		return nil, err
	}

	for _, r := range byField.Requirements() {
		supported := selectableFields(&corev1.Pod{}).Has(r.Field) || selectableFields(&corev1.Secret{}).Has(r.Field)
		if !supported {
			return nil, fmt.Errorf("cannot select objects by the field %s", r.Field)
		}
	}

	return func(obj Object) bool {
		return (q.Namespace == "" || q.Namespace == obj.GetNamespace()) &&
			(q.Name == "" || q.Name == obj.GetName()) &&
			(q.Labels == "" || byLabel.Matches(labels.Set(obj.GetLabels()))) &&
			(q.Fields == "" || byField.Matches(selectableFields(obj)))
	}, nil
}

// selectableFields returns the fields of obj that a field selector can match.
func selectableFields(obj Object) apifields.Set {
	set := apifields.Set{metav1.ObjectNameField: obj.GetName()}
	switch obj := obj.(type) {
	case *corev1.Pod:
		set["spec.nodeName"] = obj.Spec.NodeName
		set["status.podIP"] = obj.Status.PodIP
	case *corev1.Secret:
		set["type"] = string(obj.Type)
	}
	return set
}

// MemoryReader is an in-memory Reader. It stores objects by kind, namespace and name.
type MemoryReader map[string]map[string]map[string]Object

// NewMemoryReader returns a MemoryReader that contains objects.
func NewMemoryReader(objects []runtime.Object) MemoryReader {
	m := MemoryReader{}
	for _, o := range objects {
		m.Put(o.(Object))
	}
	return m
}

// Put adds an object, or replaces the object with the same kind, namespace and name.
func (m MemoryReader) Put(o Object) {
	kind, namespace := kindName(o), o.GetNamespace()
	if m[kind] == nil {
		m[kind] = map[string]map[string]Object{}
	}
	if m[kind][namespace] == nil {
		m[kind][namespace] = map[string]Object{}
	}
	m[kind][namespace][o.GetName()] = o
}

// Delete removes the object with the same kind, namespace and name as obj.
func (m MemoryReader) Delete(obj Object) {
	delete(m[kindName(obj)][obj.GetNamespace()], obj.GetName())
}

// Each implements Reader. It yields objects sorted by namespace and name.
func (m MemoryReader) Each(_ context.Context, k Kind, q Query, yield func(Object)) error {
	matches, err := q.Matcher()
	if err != nil {
		return err
	}

	for _, namespace := range wantedOrAllKeys(q.Namespace, m[k.Name]) {
		byName := m[k.Name][namespace]
		for _, name := range wantedOrAllKeys(q.Name, byName) {
			if o := byName[name]; o != nil && matches(o) {
				yield(o)
			}
		}
	}
	return nil
}

// wantedOrAllKeys returns only wanted if it is not empty, and otherwise all keys of m in sorted order.
func wantedOrAllKeys[V any](wanted string, m map[string]V) []string {
	if wanted != "" {
		return []string{wanted}
	}
	return slices.Sorted(maps.Keys(m))
}
