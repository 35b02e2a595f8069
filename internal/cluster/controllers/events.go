package controllers

import (
	"context"
	"reflect"

	"k8s.io/client-go/tools/record"

	"minato/internal/cluster/private"
	"minato/internal/cluster/recording"
)

// forgetEvents makes a controller that does not run yet forget its Events when it is quiet. It is for those whose
// objects come and go. It does nothing if the constructor has failed, or if upstream has changed the private field.
func forgetEvents[C any](ctx context.Context, controller *C) {
	for _, name := range []string{"eventBroadcaster", "broadcaster"} {
		var field *record.EventBroadcaster
		if controller != nil && private.Find(reflect.ValueOf(controller).Elem(), name, &field) == nil {
			*field = recording.Forgetful(ctx, *field)
		}
	}
}
