// Package private reaches fields that Kubernetes does not export. Each use needs a test that fails when the field is
// gone, a way to go on without it, and a row in CONTRIBUTING.md.
package private

import (
	"fmt"
	"reflect"
)

// Find sets pointer to the address of a struct's field. It fails unless the field has exactly that type.
func Find[T any](of reflect.Value, name string, pointer **T) error {
	field := of.FieldByName(name)
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return fmt.Errorf("upstream's %s has no field %s of type %s", of.Type(), name, reflect.TypeFor[T]())
	}
	*pointer = (*T)(field.Addr().UnsafePointer())
	return nil
}
