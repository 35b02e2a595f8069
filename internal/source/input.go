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
	read    func(Object) Conversion[T]
	place   func(*Batch) *Objects[T]
	missing func(model.ObjectName, error) T
}

func (c converter[T]) Convert(o Object) Converted             { return c.read(o) }
func (c converter[T]) Store(b *Batch, one Converted)          { Store(b, c.place(b), one.(Conversion[T])) }
func (c converter[T]) Delete(b *Batch, name model.ObjectName) { Store(b, c.place(b), Deleted[T](name)) }
func (c converter[T]) SetForbidden(b *Batch, refused bool)    { c.place(b).setRefused(refused) }

func (c converter[T]) StoreAll(b *Batch, all []Converted) {
	readings := make([]Conversion[T], len(all))
	for i, one := range all {
		readings[i] = one.(Conversion[T])
	}
	StoreAll(b, c.place(b), readings)
}

func (c converter[T]) StoreResponse(b *Batch, name model.ObjectName, found []Converted, refused error) {
	switch named := name != (model.ObjectName{}); {
	case named && len(found) > 0:
		c.Store(b, found[0])
	case named:
		c.Store(b, Conversion[T]{name: name, value: c.missing(name, refused), ok: true})
	case refused != nil && c.missing != nil:
		c.place(b).Replace([]T{c.missing(name, refused)})
	default:
		c.StoreAll(b, found)
	}
}

// some makes a Converter of a function that returns false for the objects that do not count.
func some[O Object, T any](convert func(O) (T, bool), place func(*Batch) *Objects[T]) converter[T] {
	return converter[T]{read: func(o Object) Conversion[T] { return Convert(o.(O), convert) }, place: place}
}

// every makes a Converter of a function for which all objects count.
func every[O Object, T any](convert func(O) T, place func(*Batch) *Objects[T]) converter[T] {
	return some(func(o O) (T, bool) { return convert(o), true }, place)
}

// untyped makes a Converter for a custom resource. The error of convert names the fields that do not fit; the object
// counts all the same, unless the result is nil.
func untyped[T any](convert func(*unstructured.Unstructured) (*T, error), place func(*Batch) *Objects[*T]) Converter {
	return converter[*T]{
		place: place,
		read: func(o Object) Conversion[*T] {
			var misfit error
			r := Convert(o, func(o Object) (v *T, ok bool) {
				v, misfit = convert(o.(*unstructured.Unstructured))
				return v, v != nil
			})
			r.err = cmp.Or(r.err, misfit)
			return r
		},
	}
}

// or adds the stand-in that Substitute and Names need.
func (c converter[T]) or(missing func(model.ObjectName, error) T) Converter {
	c.missing = missing
	return c
}
