// Package testenv lets a test declare what it needs: privileges, a binary, or time. If that is missing, the test is
// skipped with the reason and the command that would run it. If $CI is set, the test fails instead.
package testenv

import (
	"flag"
	"os"
	"os/exec"
	"testing"
)

// SkipPrefix starts every skip message of this package, so that test/cmd/tally can list the reasons for skipped tests.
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

// RequireEnv returns an environment variable that the given make target sets. If the variable is empty, it skips the
// test, even in CI.
func RequireEnv(t testing.TB, name, target string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Skip(SkipPrefix + name + " is not set; run `make " + target + "`")
	}
	return value
}

// SkipUnlessSelected skips a heavy test unless -run or -bench is given. target names the make target that runs it.
func SkipUnlessSelected(t testing.TB, target string) {
	t.Helper()
	if flag.Lookup("test.run").Value.String() == "" && flag.Lookup("test.bench").Value.String() == "" {
		t.Skip(SkipPrefix + "too heavy for a plain `go test`; select it with -run, or run `make " + target + "`")
	}
}

// SkipIfShort skips a slow test under -short. scripts/packages looks for calls of this and the next two functions, so
// that `make ci` runs their packages in full.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(SkipPrefix + "too slow for -short; run `make ci`")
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
