//go:build !race

package proxy

import (
	"testing"

	"minato/internal/sys/testenv"
)

func TestNoneOf100000CallsOfGRPCIsLostOrRepeated(t *testing.T) {
	testenv.SkipIfShort(t)
	callAcrossRenewals(t, 100_000)
}
