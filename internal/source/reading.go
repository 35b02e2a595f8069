package source

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/sys/guard"
)

// Reading is the result of converting one API object. Read makes one.
type Reading[T any] struct {
	name   model.ObjectName
	value  T
	ok     bool     // the object counts
	failed *failure // the object is set aside
	err    error    // see Converted
}

// Counts implements Converted.
func (r Reading[T]) Counts() bool { return r.ok }

// Err implements Converted.
func (r Reading[T]) Err() error { return r.err }

// failure is an API object that is too large, or whose conversion panicked.
type failure struct {
	object metav1.Object
	model.SetAside
}

// Read converts an API object with one of the pure functions of this package. If that panics, or the object is too
// large, Take sets it aside.
func Read[O metav1.Object, T any](o O, convert func(O) (T, bool)) Reading[T] {
	r := Gone[T](model.NameOf(o))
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
		r.err, r.failed = err, &failure{o, model.SetAside{Object: objectOf(o), Failure: err.Error()}}
	}
	return r
}

// bug is the error for a panic during an action.
func bug(action string, p *guard.Panic) error {
	return fmt.Errorf("minato failed to %s, which is a bug (%w)", action, p)
}

// Gone is the Reading of an object that was deleted.
func Gone[T any](name model.ObjectName) Reading[T] { return Reading[T]{name: name} }

// objectOf identifies an object for Events.
func objectOf(o metav1.Object) model.ConfigObject {
	kind := kindName(o)
	object := model.ConfigObject{APIVersion: apiVersion(kind), Kind: kind, Name: model.NameOf(o), UID: string(o.GetUID())}
	if u, ok := o.(interface{ GetAPIVersion() string }); ok && gateway.Reads(u.GetAPIVersion(), kind) {
		object.APIVersion = u.GetAPIVersion()
	}
	return object
}

// apiVersion returns the group and version in which minato reads a kind of object.
func apiVersion(kind string) string {
	for _, in := range DefaultInputs() {
		if in.Name == kind {
			return in.In(in.Versions[0]).GroupVersion().String()
		}
	}
	return "v1"
}

// Take puts a Reading into s, which is a field of b. An object that could not be read is set aside: its fallback is in
// force until the next Reading.
func Take[T any](b *Batch, s *Objects[T], r Reading[T]) {
	if r.failed == nil {
		delete(b.unread[s], r.name)
	} else {
		last, known := s.known[r.name]
		aside := r.failed.SetAside
		r.value, r.ok, aside.Instead = fallbackForUnread(r.failed.object, last, known)
		if b.unread[s] == nil {
			b.unread[s] = map[model.ObjectName]model.SetAside{}
		}
		b.unread[s][r.name] = aside
	}
	if r.ok {
		s.Set(r.value)
	} else {
		s.Delete(r.name)
	}
}

// TakeAll is Take for a complete list.
func TakeAll[T any](b *Batch, s *Objects[T], all []Reading[T]) {
	delete(b.unread, s)
	values := make([]T, 0, len(all))
	for _, r := range all {
		if r.failed != nil {
			Take(b, s, r)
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
