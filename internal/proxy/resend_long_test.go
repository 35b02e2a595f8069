//go:build !race

package proxy

import (
	"testing"

	"minato/internal/sys/need"
)

func TestNoneOf100000CallsOfGRPCIsLostOrRepeated(t *testing.T) {
	need.SkipIfShort(t)
	callAcrossRenewals(t, 100_000)
}
