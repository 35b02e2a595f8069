package source

import (
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/sys/guard"
)

// Conversion is the result of converting one API object. Convert and DeletionOf return one.
type Conversion[T any] struct {
	name     model.ObjectName
	value    T
	isUsable bool               // value is valid and should be stored
	failure  *conversionFailure // set if the object must be quarantined
	err      error              // returned by Err
}

// IsUsable implements Converted.
func (c Conversion[T]) IsUsable() bool { return c.isUsable }

// Err implements Converted.
func (c Conversion[T]) Err() error { return c.err }

// conversionFailure describes an API object that is too large, or whose conversion panicked.
type conversionFailure struct {
	object metav1.Object
	model.QuarantinedObject
}

// Convert checks the size of an API object and converts it with convert, one of this package's pure functions. If the
// object is too large or convert panics, the result records the failure, and Store quarantines the object.
func Convert[O metav1.Object, T any](obj O, convert func(O) (T, bool)) Conversion[T] {
	result := Conversion[T]{name: model.NameOf(obj)}

	var err error
	panicErr := guard.Run(func() {
		err = CheckSize(obj)
		if err == nil {
			result.value, result.isUsable = convert(obj)
		}
	})
	if panicErr != nil {
		if eventObjectRef(obj).Kind == "Secret" {
			panicErr.Value = "the message is left out, because it may quote the Secret"
		}
		err = panicError("read it", panicErr)
	}

	if err != nil {
		result.err = err
		result.failure = &conversionFailure{
			object:            obj,
			QuarantinedObject: model.QuarantinedObject{Object: eventObjectRef(obj), Failure: err.Error()},
		}
	}
	return result
}

// panicError wraps a recovered panic in an error that tells the user which action failed.
func panicError(action string, p *guard.PanicError) error {
	return fmt.Errorf("minato failed to %s, which is a bug (%w)", action, p)
}

// DeletionOf returns a Conversion that makes Store delete the named object.
func DeletionOf[T any](name model.ObjectName) Conversion[T] { return Conversion[T]{name: name} }

// eventObjectRef returns the reference by which Events identify an API object.
func eventObjectRef(obj metav1.Object) model.ConfigObject {
	kind := kindName(obj)
	ref := model.ConfigObject{
		APIVersion: apiVersionForKind(kind),
		Kind:       kind,
		Name:       model.NameOf(obj),
		UID:        string(obj.GetUID()),
	}

	// A Gateway API kind can be served in several versions, so use the version in which the object was read.
	versioned, ok := obj.(interface{ GetAPIVersion() string })
	if ok && gateway.IsSupportedKind(versioned.GetAPIVersion(), kind) {
		ref.APIVersion = versioned.GetAPIVersion()
	}
	return ref
}

// apiVersionForKind returns the preferred group and version in which minato reads a kind.
func apiVersionForKind(kind string) string {
	for _, in := range DefaultInputs() {
		if in.Name == kind {
			return in.GroupVersionResource(in.Versions[0]).GroupVersion().String()
		}
	}
	return "v1"
}

// Store applies a Conversion to objects, which must belong to b. If the conversion failed, the object is quarantined,
// and a fallback replaces it until its next version is stored.
func Store[T any](b *Batch, objects *Objects[T], c Conversion[T]) {
	if c.failure == nil {
		delete(b.quarantined[objects], c.name)
	} else {
		last, hasLast := objects.byName[c.name]
		entry := c.failure.QuarantinedObject
		c.value, c.isUsable, entry.Fallback = conversionFallback(c.failure.object, last, hasLast)

		if b.quarantined[objects] == nil {
			b.quarantined[objects] = map[model.ObjectName]model.QuarantinedObject{}
		}
		b.quarantined[objects][c.name] = entry
	}

	if c.isUsable {
		objects.Set(c.value)
	} else {
		objects.Delete(c.name)
	}
}

// StoreAll is like Store, but replaces all objects with a complete list.
func StoreAll[T any](b *Batch, objects *Objects[T], conversions []Conversion[T]) {
	delete(b.quarantined, objects)

	values := make([]T, 0, len(conversions))
	for _, c := range conversions {
		if c.failure != nil {
			// Store replaces the object with its fallback, if it has one. Read that back, so that Replace keeps it.
			Store(b, objects, c)
			c.value, c.isUsable = objects.byName[c.name]
		}
		if c.isUsable {
			values = append(values, c.value)
		}
	}

	objects.Replace(values)
}

// objectCollection is a *Objects[T] for any T.
type objectCollection interface{ markAllChanged() }

// markAllChanged records every object as newly added, so that the next commit joins all of them again.
func (s *Objects[T]) markAllChanged() {
	var zero T
	clear(s.changed)
	for name := range s.byName {
		s.changed[name] = zero
	}
}
