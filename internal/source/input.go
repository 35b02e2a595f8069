package source

import (
	"cmp"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
)

// Input describes one set of API objects that snapshots are built from: their kind, the query that selects them, and
// the Converter that stores them in a Batch.
type Input struct {
	Kind
	Converter
	Query       Query
	OnForbidden ForbiddenAction
	// Omitted means that the objects are not requested, and the list is treated as empty.
	Omitted bool
	// StartSignal delays the first request until the channel is closed. If it is nil, there is no delay.
	StartSignal <-chan struct{}
	// DiffRefs is set for objects that are fetched one by one, and only while something refers to them, such as password
	// Secrets. It returns a name for each reference that was added or removed between two snapshots.
	DiffRefs func(last, next *model.Snapshot) (added, removed []model.ObjectName)
	// StaticRefs names objects that are always fetched, in addition to those from DiffRefs. The administrator's settings
	// refer to them.
	StaticRefs []model.ObjectName
}

// ForbiddenAction says what a watch does while RBAC forbids it to read an Input. Objects that were read earlier are
// always kept, because an API server that has just started can briefly reject all requests.
type ForbiddenAction uint8

const (
	// ForbiddenWait delays the part of the snapshot that needs the objects, until they can be read.
	ForbiddenWait ForbiddenAction = iota
	// ForbiddenIgnore continues without the objects, because the RBAC manifests may be older than the binary.
	ForbiddenIgnore
	// ForbiddenReport is like ForbiddenIgnore, but snapshots report the missing permission.
	ForbiddenReport
	// ForbiddenReportIfInstalled is like ForbiddenReport, but reports the missing permission only if the API serves the
	// kind. It is for objects that restrict access.
	ForbiddenReportIfInstalled
	// ForbiddenFailClosed stores a placeholder for the objects. Routes that they might protect then reject requests.
	ForbiddenFailClosed
)

// Converter converts the objects of an Input and stores them in a Batch. It hides their converted type from callers.
type Converter interface {
	Convert(Object) Converted
	// Store adds or updates one object.
	Store(*Batch, Converted)
	// Delete removes one object.
	Delete(*Batch, model.ObjectName)
	// StoreAll replaces all objects with a complete list.
	StoreAll(*Batch, []Converted)
	// StoreResponse stores the result of reading one named object, or the whole list if name is zero. If the object is
	// missing or forbidden, it stores a placeholder instead. It does the same for a forbidden list, if the Input defines a
	// placeholder.
	StoreResponse(b *Batch, name model.ObjectName, objects []Converted, readErr error)
	// StoreUnreadable stores a placeholder for a named object that cannot be read, unless it has been read before.
	StoreUnreadable(b *Batch, name model.ObjectName, readErr error)
	// SetForbidden records whether the list is forbidden. It is used with ForbiddenReport and ForbiddenReportIfInstalled.
	SetForbidden(*Batch, bool)
}

// Converted is a Conversion of any type. It must be passed only to the Converter that returned it.
type Converted interface {
	// IsUsable returns false if the object is ignored or quarantined.
	IsUsable() bool
	// Err says why the object is quarantined, or which of its fields are unknown or have the wrong type.
	Err() error
}

// converter implements Converter for objects that are stored as a T.
type converter[T any] struct {
	convert     func(Object) Conversion[T]
	objectsIn   func(*Batch) *Objects[T]        // selects the field of the Batch that holds the objects
	placeholder func(model.ObjectName, error) T // replaces an unavailable object; may be nil
}

func (c converter[T]) Convert(obj Object) Converted {
	return c.convert(obj)
}

func (c converter[T]) Store(b *Batch, obj Converted) {
	Store(b, c.objectsIn(b), obj.(Conversion[T]))
}

func (c converter[T]) Delete(b *Batch, name model.ObjectName) {
	Store(b, c.objectsIn(b), DeletionOf[T](name))
}

func (c converter[T]) SetForbidden(b *Batch, forbidden bool) {
	c.objectsIn(b).setForbidden(forbidden)
}

func (c converter[T]) StoreAll(b *Batch, objects []Converted) {
	conversions := make([]Conversion[T], len(objects))
	for i, obj := range objects {
		conversions[i] = obj.(Conversion[T])
	}
	StoreAll(b, c.objectsIn(b), conversions)
}

func (c converter[T]) StoreResponse(b *Batch, name model.ObjectName, objects []Converted, readErr error) {
	byName := name != (model.ObjectName{})
	switch {
	case byName && len(objects) > 0:
		c.Store(b, objects[0])
	case byName: // the object is missing or forbidden
		c.Store(b, Conversion[T]{name: name, value: c.placeholder(name, readErr), isUsable: true})
	case readErr != nil && c.placeholder != nil: // the list is forbidden
		c.objectsIn(b).Replace([]T{c.placeholder(name, readErr)})
	default:
		c.StoreAll(b, objects)
	}
}

func (c converter[T]) StoreUnreadable(b *Batch, name model.ObjectName, readErr error) {
	if !c.objectsIn(b).isLoaded(name) {
		c.StoreResponse(b, name, nil, readErr)
	}
}

// newFilteringConverter returns a converter that ignores the objects for which convert returns false.
func newFilteringConverter[O Object, T any](
	convert func(O) (T, bool), objectsIn func(*Batch) *Objects[T],
) converter[T] {
	return converter[T]{
		convert:   func(obj Object) Conversion[T] { return Convert(obj.(O), convert) },
		objectsIn: objectsIn,
	}
}

// newConverter returns a converter that stores every object.
func newConverter[O Object, T any](convert func(O) T, objectsIn func(*Batch) *Objects[T]) converter[T] {
	acceptAll := func(obj O) (T, bool) { return convert(obj), true }
	return newFilteringConverter(acceptAll, objectsIn)
}

// newUnstructuredConverter returns a Converter for a custom resource. An error from convert names the fields that could
// not be decoded. The object is stored despite such an error, unless convert returns nil.
func newUnstructuredConverter[T any](
	convert func(*unstructured.Unstructured) (*T, error), objectsIn func(*Batch) *Objects[*T],
) Converter {
	return converter[*T]{
		objectsIn: objectsIn,
		convert: func(obj Object) Conversion[*T] {
			var decodeErr error
			result := Convert(obj, func(obj Object) (value *T, ok bool) {
				value, decodeErr = convert(obj.(*unstructured.Unstructured))
				return value, value != nil
			})
			result.err = cmp.Or(result.err, decodeErr)
			return result
		},
	}
}

// withPlaceholder sets the function that replaces unavailable objects. Inputs with DiffRefs or ForbiddenFailClosed need
// one.
func (c converter[T]) withPlaceholder(placeholder func(model.ObjectName, error) T) Converter {
	c.placeholder = placeholder
	return c
}
