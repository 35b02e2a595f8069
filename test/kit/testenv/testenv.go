// Package testenv lets a test declare what it needs: privileges, a binary, or make. If that is missing, the test is
// skipped with the reason and the command that would run it. If $CI is set, the test fails instead.
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// SkipPrefix starts every skip message of this package, so that test/cmd/tally can list the reasons.
const SkipPrefix = "left out: "

// SkipUnsupported skips a test that this machine cannot run, or fails it in CI. The reason should end with the fix.
func SkipUnsupported(t testing.TB, reason string) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatal("CI is set, so no test may be skipped: " + reason)
	}
	t.Skip(SkipPrefix + reason)
}

// RequireRoot is for tests that create files as root. Namespaces and mounts need [RequirePrivileges].
func RequireRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		SkipUnsupported(t, "root is needed; run `sudo -v && make test`, or `make ci`")
	}
}

// RequireBinary returns the path of an installed program.
func RequireBinary(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		SkipUnsupported(t, name+" is not on the PATH; install it, or run `make ci`")
	}
	return path
}

// RequireMake is for suites that start clusters or take many minutes. They run only through make, which builds minato
// and lifts Go's limit of ten minutes. So a plain `go test ./...` leaves them out.
func RequireMake(t testing.TB) {
	t.Helper()
	if os.Getenv(minatoVariable) != "" {
		return
	}

	if _, isBenchmark := t.(*testing.B); isBenchmark { // a skipped benchmark prints nothing
		t.Fatal("this benchmark needs `make build; export " + minatoVariable + "=$PWD/bin/minato`")
	}
	SkipUnsupported(t, "this suite runs only through make, as in `make test-e2e SUITE=walkthrough RUN=TestName`")
}

// minatoVariable is set by make.
const minatoVariable = "MINATO_BIN"

// Minato returns the path of the minato under test. It implies [RequireMake].
func Minato(t testing.TB) string {
	t.Helper()
	RequireMake(t)
	return os.Getenv(minatoVariable)
}

// SkipIfShort skips a test under -short. CI uses that flag where it has no time for everything: with the race detector,
// and for the tiers above the kernel's. The make target of the test's tier runs it.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(SkipPrefix + "too slow for -short; the make target of its tier runs it")
	}
}

// InterruptionStride is for tests that interrupt an operation at every possible step. It returns 1, or 7 under -short,
// so that only every seventh step is tried.
func InterruptionStride() int {
	if testing.Short() {
		return 7
	}
	return 1
}

// PropertyTestRounds returns how many rounds a property test runs: all of them, or a tenth under -short.
func PropertyTestRounds[N int | uint64](all N) N {
	if testing.Short() {
		return (all + 9) / 10
	}
	return all
}

// PublicTempDir is like t.TempDir, but every user may read it.
func PublicTempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "minato-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}
