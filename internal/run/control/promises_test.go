package control

import (
	"reflect"
	"testing"

	"minato/internal/inspect/report"
	"minato/test/kit/promises"
)

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	today.AddJSON("status", reflect.TypeFor[clusterStatus]())
	today.AddJSON("diff", reflect.TypeFor[[]report.Difference]())
	promises.Keep(t, "json-status", today)
}
