package server

import (
	"reflect"
	"testing"

	"minato/test/kit/promises"
)

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	today.AddJSON("/healthz", reflect.TypeFor[nodeHealth]())
	promises.Keep(t, "json-health", today)
}
