//go:build linux

package walkthrough

import "testing"

// long leaves a test out of `make ci`, which must stay within its time. The articles are never long.
func long(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("it takes minutes; `make test-walkthrough` runs it")
	}
}
