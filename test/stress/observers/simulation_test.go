//go:build linux

package observers_test

import (
	"os/exec"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

// The simulation needs the observers' internals, so it is a test of their package.
func TestFiveThousandSimulatedNodes(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.RequireMake(t)

	const test = "TestSimulatedFaultsCauseNoFalseVerdict"
	out, err := exec.Command("go", "test", "-count=1", "-v", "-timeout=0", "-run="+test,
		"minato/internal/liveness/observer", "-seeds=10", "-nodes=5000", "-simulate=10m").CombinedOutput()

	t.Log(string(out))
	if err != nil || !strings.Contains(string(out), "--- PASS: "+test) {
		t.Errorf("%s has not passed: %v", test, err)
	}
}
