package proxy

import (
	"testing"

	"minato/test/kit/testenv"
)

func TestNoneOf100000CallsOfGRPCIsLostOrRepeated(t *testing.T) {
	testenv.SkipIfShort(t)
	callAcrossRenewals(t, 100_000)
}
