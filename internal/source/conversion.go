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
	name    model.ObjectName
	value   T
	usable  bool               // the object counts
	failure *conversionFailure // the object is set aside
	err     error              // see Converted
}

// IsUsable implements Converted.
func (c Conversion[T]) IsUsable() bool { return c.usable }

// Err implements Converted.
func (c Conversion[T]) Err() error { return c.err }

// conversionFailure is an API object that is too large, or whose conversion panicked.
type conversionFailure struct {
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
			r.value, r.usable = convert(o)
		}
	}); p != nil {
		if eventObject(o).Kind == "Secret" {
			p.Value = "the message is left out, because it may quote the Secret"
		}
		err = panicError("read it", p)
	}

	if err != nil {
		r.err, r.failure = err, &conversionFailure{o, model.QuarantinedObject{Object: eventObject(o), Failure: err.Error()}}
	}
	return r
}

// panicError is the error for a panic during an action.
func panicError(action string, p *guard.PanicError) error {
	return fmt.Errorf("minato failed to %s, which is a bug (%w)", action, p)
}

// Deleted is the Reading of an object that was deleted.
func Deleted[T any](name model.ObjectName) Conversion[T] { return Conversion[T]{name: name} }

// eventObject identifies an object for Events.
func eventObject(obj metav1.Object) model.ConfigObject {
	kind := kindName(obj)
	object := model.ConfigObject{APIVersion: apiVersionForKind(kind), Kind: kind, Name: model.NameOf(obj), UID: string(obj.GetUID())}
	if u, ok := obj.(interface{ GetAPIVersion() string }); ok && gateway.IsSupportedKind(u.GetAPIVersion(), kind) {
		object.APIVersion = u.GetAPIVersion()
	}
	return object
}

// apiVersionForKind returns the group and version in which minato reads a kind of object.
func apiVersionForKind(kind string) string {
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
	if r.failure == nil {
		delete(b.quarantined[s], r.name)
	} else {
		last, known := s.byName[r.name]
		aside := r.failure.QuarantinedObject
		r.value, r.usable, aside.Fallback = conversionFallback(r.failure.object, last, known)
		if b.quarantined[s] == nil {
			b.quarantined[s] = map[model.ObjectName]model.QuarantinedObject{}
		}
		b.quarantined[s][r.name] = aside
	}

	if r.usable {
		s.Set(r.value)
	} else {
		s.Delete(r.name)
	}
}

// StoreAll is Take for a complete list.
func StoreAll[T any](b *Batch, s *Objects[T], all []Conversion[T]) {
	delete(b.quarantined, s)
	values := make([]T, 0, len(all))
	for _, r := range all {
		if r.failure != nil {
			Store(b, s, r)
			r.value, r.usable = s.byName[r.name]
		}
		if r.usable {
			values = append(values, r.value)
		}
	}
	s.Replace(values)
}

// objectCollection is a pointer to Objects of any kind.
type objectCollection interface{ markAllChanged() }

func (s *Objects[T]) markAllChanged() {
	var none T
	clear(s.changed)
	for n := range s.byName {
		s.changed[n] = none
	}
}
