package record

import (
	"reflect"
	"testing"

	"minato/test/kit/promises"
)

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	today.AddJSON("access log", reflect.TypeFor[logLine]())
	promises.Keep(t, "json-access-log", today)
}

// Series begin with the first request for a route, so the test of a running agent does not see them.
func TestPromisesOfMetrics(t *testing.T) {
	today := promises.Set{}
	today.AddDescriptions(NewMetrics(nil))
	promises.Keep(t, "metrics-proxy", today)
}
