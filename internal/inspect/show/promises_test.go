package show_test

import (
	"reflect"
	"testing"

	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/test/kit/promises"
)

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	for _, name := range show.Views {
		v, err := show.NewView(name, world(t), model.ServiceName{})
		if err != nil {
			t.Fatal(err)
		}
		today.AddJSON("show "+name, reflect.TypeOf(v.Rows))
	}
	promises.Keep(t, "json-show", today)
}
