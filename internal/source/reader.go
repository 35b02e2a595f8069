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

// Reader has the objects of a cluster. It is safe for concurrent use.
type Reader interface {
	// Each yields objects one after another; they must not be changed. A kind that the cluster lacks has none. The
	// error is an *Unread if objects may exist that cannot be seen.
	Each(ctx context.Context, k Kind, q Query, yield func(Object)) error
}

// UnreadableError is the error for objects that may exist, but cannot be seen.
type UnreadableError struct {
	Kind Kind
	Err  error // usually the API's refusal
}

func (u *UnreadableError) Error() string { return u.Err.Error() }
func (u *UnreadableError) Unwrap() error { return u.Err }

// IsUnreadable reports whether an error is an *Unread.
func IsUnreadable(err error) bool {
	_, ok := errors.AsType[*UnreadableError](err)
	return ok
}

// Query selects objects of a kind. Empty fields select all. Labels and Fields are selectors as the API takes them.
type Query struct{ Namespace, Name, Labels, Fields string }

// QueryByName returns the Query for one object.
func QueryByName(n model.ObjectName) Query { return Query{Namespace: n.Namespace, Name: n.Name} }

// IsSingleObject reports whether the query names one object in a namespace. Reading it needs the right to get, not that
// to list.
func (q Query) IsSingleObject() bool { return q.Namespace != "" && q.Name != "" }

// WrapError adds the request to the error of a Reader.
func (q Query) WrapError(k Kind, err error) error {
	if q.IsSingleObject() {
		return fmt.Errorf("read %s %s/%s: %w", k.Name, q.Namespace, q.Name, err)
	}
	return fmt.Errorf("list %s: %w", DescribeScope(k.Resource, q.Namespace), err)
}

// DescribeScope words the objects that a list asks for.
func DescribeScope(resource, namespace string) string {
	if namespace == "" {
		return resource + " in the whole cluster"
	}
	return resource + " in namespace " + namespace
}

// Matcher returns a function that selects objects as the API does. It fails for a field that only the API knows.
func (q Query) Matcher() (func(Object) bool, error) {
	byLabel, labelErr := labels.Parse(q.Labels)
	byField, fieldErr := apifields.ParseSelector(q.Fields)
	if err := cmp.Or(labelErr, fieldErr); err != nil {
		return nil, err
	}

	for _, r := range byField.Requirements() {
		if !selectableFields(&corev1.Pod{}).Has(r.Field) && !selectableFields(&corev1.Secret{}).Has(r.Field) {
			return nil, fmt.Errorf("cannot select objects by the field %s", r.Field)
		}
	}

	return func(o Object) bool {
		return (q.Namespace == "" || q.Namespace == o.GetNamespace()) && (q.Name == "" || q.Name == o.GetName()) &&
			(q.Labels == "" || byLabel.Matches(labels.Set(o.GetLabels()))) && (q.Fields == "" || byField.Matches(selectableFields(o)))
	}, nil
}

func selectableFields(o Object) apifields.Set {
	set := apifields.Set{metav1.ObjectNameField: o.GetName()}
	switch o := o.(type) {
	case *corev1.Pod:
		set["spec.nodeName"], set["status.podIP"] = o.Spec.NodeName, o.Status.PodIP
	case *corev1.Secret:
		set["type"] = string(o.Type)
	}
	return set
}

// MemoryReader is a Reader of the objects that were put into it. It holds them by kind, namespace and name.
type MemoryReader map[string]map[string]map[string]Object

// NewMemoryReader returns a Memory with some objects.
func NewMemoryReader(objects []runtime.Object) MemoryReader {
	m := MemoryReader{}
	for _, o := range objects {
		m.Put(o.(Object))
	}
	return m
}

// Put adds an object, or replaces the one with its name.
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

// Delete removes the object with the kind and the name of o.
func (m MemoryReader) Delete(o Object) { delete(m[kindName(o)][o.GetNamespace()], o.GetName()) }

// Each yields the objects in the order of their namespaces and names.
func (m MemoryReader) Each(_ context.Context, k Kind, q Query, yield func(Object)) error {
	matches, err := q.Matcher()
	if err != nil {
		return err
	}
	for _, namespace := range selectKeys(q.Namespace, m[k.Name]) {
		byName := m[k.Name][namespace]
		for _, name := range selectKeys(q.Name, byName) {
			if o := byName[name]; o != nil && matches(o) {
				yield(o)
			}
		}
	}
	return nil
}

// selectKeys returns the only key that is wanted or, if that is empty, all keys in order.
func selectKeys[V any](wanted string, m map[string]V) []string {
	if wanted != "" {
		return []string{wanted}
	}
	return slices.Sorted(maps.Keys(m))
}
