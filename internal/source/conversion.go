package source

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/sys/guard"
)

// Conversion is the result of converting one API object. Read makes one.
type Conversion[T any] struct {
	name   model.ObjectName
	value  T
	ok     bool     // the object counts
	failed *failure // the object is set aside
	err    error    // see Converted
}

// IsUsable implements Converted.
func (r Conversion[T]) IsUsable() bool { return r.ok }

// Err implements Converted.
func (r Conversion[T]) Err() error { return r.err }

// failure is an API object that is too large, or whose conversion panicked.
type failure struct {
	object metav1.Object
	model.QuarantinedObject
}

// Convert converts an API object with one of the pure functions of this package. If that panics, or the object is too
// large, Take sets it aside.
func Convert[O metav1.Object, T any](o O, convert func(O) (T, bool)) Conversion[T] {
	r := Deleted[T](model.NameOf(o))
	var err error
	if p := guard.Run(func() {
		if err = CheckSize(o); err == nil {
			r.value, r.ok = convert(o)
		}
	}); p != nil {
		if objectOf(o).Kind == "Secret" {
			p.Value = "the message is left out, because it may quote the Secret"
		}
		err = bug("read it", p)
	}

	if err != nil {
		r.err, r.failed = err, &failure{o, model.QuarantinedObject{Object: objectOf(o), Failure: err.Error()}}
	}
	return r
}

// bug is the error for a panic during an action.
func bug(action string, p *guard.PanicError) error {
	return fmt.Errorf("minato failed to %s, which is a bug (%w)", action, p)
}

// Deleted is the Reading of an object that was deleted.
func Deleted[T any](name model.ObjectName) Conversion[T] { return Conversion[T]{name: name} }

// objectOf identifies an object for Events.
func objectOf(o metav1.Object) model.ConfigObject {
	kind := kindName(o)
	object := model.ConfigObject{APIVersion: apiVersion(kind), Kind: kind, Name: model.NameOf(o), UID: string(o.GetUID())}
	if u, ok := o.(interface{ GetAPIVersion() string }); ok && gateway.IsSupportedKind(u.GetAPIVersion(), kind) {
		object.APIVersion = u.GetAPIVersion()
	}
	return object
}

// apiVersion returns the group and version in which minato reads a kind of object.
func apiVersion(kind string) string {
	for _, in := range DefaultInputs() {
		if in.Name == kind {
			return in.GroupVersionResource(in.Versions[0]).GroupVersion().String()
		}
	}
	return "v1"
}

// Store puts a Reading into s, which is a field of b. An object that could not be read is set aside: its fallback is in
// force until the next Reading.
func Store[T any](b *Batch, s *Objects[T], r Conversion[T]) {
	if r.failed == nil {
		delete(b.unread[s], r.name)
	} else {
		last, known := s.known[r.name]
		aside := r.failed.QuarantinedObject
		r.value, r.ok, aside.Fallback = fallbackForUnread(r.failed.object, last, known)
		if b.unread[s] == nil {
			b.unread[s] = map[model.ObjectName]model.QuarantinedObject{}
		}
		b.unread[s][r.name] = aside
	}

	if r.ok {
		s.Set(r.value)
	} else {
		s.Delete(r.name)
	}
}

// StoreAll is Take for a complete list.
func StoreAll[T any](b *Batch, s *Objects[T], all []Conversion[T]) {
	delete(b.unread, s)
	values := make([]T, 0, len(all))
	for _, r := range all {
		if r.failed != nil {
			Store(b, s, r)
			r.value, r.ok = s.known[r.name]
		}
		if r.ok {
			values = append(values, r.value)
		}
	}
	s.Replace(values)
}

// collection is a pointer to Objects of any kind.
type collection interface{ markAllChanged() }

func (s *Objects[T]) markAllChanged() {
	var none T
	clear(s.changed)
	for n := range s.known {
		s.changed[n] = none
	}
}
