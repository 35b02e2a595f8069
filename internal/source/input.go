package source

import (
	"cmp"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
)

// Input is a row of the table of Inputs: some objects of one kind, their converter, and their place in a Batch.
type Input struct {
	Kind
	Converter
	Query       Query
	OnForbidden ForbiddenAction
	// Omitted says that the objects are not requested, and that there are taken to be none.
	Omitted bool
	// StartSignal is closed when the objects may be requested; nil if they may at once.
	StartSignal <-chan struct{}
	// DiffRefs is set if each object is requested by its name, and only while something refers to it. It returns a name
	// once for each reference that has come or gone between two snapshots. Always has the names in the settings.
	DiffRefs   func(last, next *model.Snapshot) (added, removed []model.ObjectName)
	StaticRefs []model.ObjectName
}

// ForbiddenAction says what a watch does while its account may not read an Input. Objects that were read earlier always
// stay in force, because an API server that has just started can refuse everything for a moment.
type ForbiddenAction uint8

const (
	// ForbiddenWait keeps back the part of the snapshot that needs the objects.
	ForbiddenWait ForbiddenAction = iota
	// ForbiddenIgnore goes on without the objects: the account's manifests may be older than the program.
	ForbiddenIgnore
	// ForbiddenReport is like Ignore, but the snapshots name the missing right.
	ForbiddenReport
	// ForbiddenReportIfInstalled is Report for objects that protect something, unless the API lacks their kind.
	ForbiddenReportIfInstalled
	// ForbiddenFailClosed goes on with a stand-in, which closes whatever the objects may protect.
	ForbiddenFailClosed
)

// Converter converts the objects of an Input, and puts them into a Batch. It hides the type that they have there.
type Converter interface {
	Convert(Object) Converted
	// Store and Delete change one object.
	Store(*Batch, Converted)
	Delete(*Batch, model.ObjectName)
	// StoreAll sets the complete list.
	StoreAll(*Batch, []Converted)
	// StoreResponse takes the result of a request for one of the Names or, with the zero name, for the list. A missing or
	// refused object gets its stand-in, and so does a refused list if it has one.
	StoreResponse(b *Batch, name model.ObjectName, found []Converted, refused error)
	// SetForbidden is for Report and Doubt.
	SetForbidden(*Batch, bool)
}

// Converted is a Reading of any type. Only the Converter that has made it can take it.
type Converted interface {
	// IsUsable is false if the object is ignored or set aside.
	IsUsable() bool
	// Err says why the object is set aside, or which of its fields are unknown or have the wrong type.
	Err() error
}

type converter[T any] struct {
	convert     func(Object) Conversion[T]
	objectsIn   func(*Batch) *Objects[T]
	placeholder func(model.ObjectName, error) T
}

func (c converter[T]) Convert(o Object) Converted    { return c.convert(o) }
func (c converter[T]) Store(b *Batch, obj Converted) { Store(b, c.objectsIn(b), obj.(Conversion[T])) }
func (c converter[T]) Delete(b *Batch, name model.ObjectName) {
	Store(b, c.objectsIn(b), Deleted[T](name))
}
func (c converter[T]) SetForbidden(b *Batch, forbidden bool) { c.objectsIn(b).setForbidden(forbidden) }

func (c converter[T]) StoreAll(b *Batch, objects []Converted) {
	conversions := make([]Conversion[T], len(objects))
	for i, obj := range objects {
		conversions[i] = obj.(Conversion[T])
	}
	StoreAll(b, c.objectsIn(b), conversions)
}

func (c converter[T]) StoreResponse(b *Batch, name model.ObjectName, objects []Converted, readErr error) {
	switch named := name != (model.ObjectName{}); {
	case named && len(objects) > 0:
		c.Store(b, objects[0])
	case named:
		c.Store(b, Conversion[T]{name: name, value: c.placeholder(name, readErr), usable: true})
	case readErr != nil && c.placeholder != nil:
		c.objectsIn(b).Replace([]T{c.placeholder(name, readErr)})
	default:
		c.StoreAll(b, objects)
	}
}

// newFilteringConverter makes a Converter of a function that returns false for the objects that do not count.
func newFilteringConverter[O Object, T any](convert func(O) (T, bool), objectsIn func(*Batch) *Objects[T]) converter[T] {
	return converter[T]{convert: func(o Object) Conversion[T] { return Convert(o.(O), convert) }, objectsIn: objectsIn}
}

// newConverter makes a Converter of a function for which all objects count.
func newConverter[O Object, T any](convert func(O) T, objectsIn func(*Batch) *Objects[T]) converter[T] {
	return newFilteringConverter(func(o O) (T, bool) { return convert(o), true }, objectsIn)
}

// newUnstructuredConverter makes a Converter for a custom resource. The error of convert names the fields that do not fit; the object
// counts all the same, unless the result is nil.
func newUnstructuredConverter[T any](convert func(*unstructured.Unstructured) (*T, error), objectsIn func(*Batch) *Objects[*T]) Converter {
	return converter[*T]{
		objectsIn: objectsIn,
		convert: func(o Object) Conversion[*T] {
			var decodeErr error
			result := Convert(o, func(o Object) (v *T, ok bool) {
				v, decodeErr = convert(o.(*unstructured.Unstructured))
				return v, v != nil
			})
			result.err = cmp.Or(result.err, decodeErr)
			return result
		},
	}
}

// withPlaceholder adds the stand-in that Substitute and Names need.
func (c converter[T]) withPlaceholder(placeholder func(model.ObjectName, error) T) Converter {
	c.placeholder = placeholder
	return c
}
