// Package previous builds the last release from the checkout's history, for the tests of upgrades and rollbacks. The
// variable MINATO_FROM names another commit.
package previous

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

// lastRelease is the commit of 0.7.0.
const lastRelease = "90f30713"

// IsLast reports whether the tests use the last release. Only from that one is a rolling update or a rollback promised.
func IsLast() bool { return commitName() == lastRelease }

func commitName() string { return cmp.Or(os.Getenv("MINATO_FROM"), lastRelease) }

// Minato returns the path of the release's minato.
func Minato(t testing.TB) string {
	t.Helper()
	return build(t, "build", "minato")
}

// Agent returns the path of the release's minato-agent.
func Agent(t testing.TB) string {
	t.Helper()
	return build(t, "agent", "minato-agent")
}

func build(t testing.TB, target, binary string) string {
	t.Helper()
	source := Source(t)
	// With today's flags, all releases share the compiled dependencies.
	run(t, source, "make", target, "GOFLAGS="+os.Getenv("GOFLAGS"))
	return filepath.Join(source, "bin", binary)
}

// Source returns a directory with the release's files. It is always the same, so that Go's build cache helps.
func Source(t testing.TB) string {
	t.Helper()
	testenv.SkipIfShort(t)
	testenv.RequireMake(t)

	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}

	top := run(t, ".", "git", "rev-parse", "--show-toplevel")
	commit := run(t, top, "git", "rev-parse", "--verify", commitName()+"^{commit}")
	dir := filepath.Join(cache, "minato", "releases", commit)
	run(t, top, "bash", "-o", "pipefail", "-c", `mkdir -p "$0" && git archive "$1" | tar -x -C "$0"`, dir, commit)
	return dir
}

func run(t testing.TB, dir string, argv ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	cmd.Env = append(os.Environ(), "MAKEFLAGS=") // the caller's variables are not for the old Makefile

	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build the previous release: %s: %v\n%s", strings.Join(argv, " "), err, &stderr)
	}
	return strings.TrimSpace(string(out))
}
