//go:build linux

package testenv

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// subject names the need of a test process that TestWhatIsLackingIsNamed starts.
const subject = "MINATO_NEED"

func TestWhatIsLackingIsNamed(t *testing.T) {
	if need := map[string]func(testing.TB){
		"sh":         func(t testing.TB) { RequireBinary(t, "sh") },
		"absent":     func(t testing.TB) { RequireBinary(t, "no-such-program") },
		"make":       RequireMake,
		"privileges": RequirePrivileges,
		"time":       SkipIfShort,
	}[os.Getenv(subject)]; need != nil {
		need(t)
		return
	}
	const without = "setpriv --inh-caps=-all --bounding-set=-"
	for _, c := range []struct{ need, wrapper, flags, want string }{
		{"sh", "CI=true", "", "--- PASS"},
		{"absent", "", "", "left out: no-such-program is not on the PATH.*--- SKIP"},
		{"absent", "CI=true", "", "no-such-program is not on the PATH.*--- FAIL"},
		{"make", "MINATO_BIN=", "", "left out: .*only through make.*--- SKIP"},
		{"make", "CI=true MINATO_BIN=", "", "only through make.*--- FAIL"},
		{"make", "CI=true MINATO_BIN=minato", "", "--- PASS"},
		{"time", "CI=true", "-test.short", "left out: too slow for -short.*--- SKIP"},
		{"time", "", "", "--- PASS"},
		{"privileges", "", "", "--- PASS"},
		{"privileges", without + "sys_admin", "", "left out: root lacks .*--- SKIP"},
		{"privileges", without + "net_admin", "", "left out: root lacks .*--- SKIP"},
		{"privileges", "CI=true " + without + "net_admin", "", "root lacks .*--- FAIL"},
	} {
		t.Run(strings.TrimSpace(c.need+" "+c.wrapper+c.flags), func(t *testing.T) {
			if c.need == "privileges" {
				RequirePrivileges(t)
				RequireBinary(t, "setpriv")
			}
			out, err := exec.Command("env", slices.Concat([]string{"CI=", subject + "=" + c.need}, strings.Fields(c.wrapper),
				[]string{os.Args[0], "-test.v", "-test.skip=Cached"}, strings.Fields(c.flags))...).CombinedOutput()
			if !regexp.MustCompile("(?s)" + c.want).Match(out) {
				t.Errorf("got %v and %q, want %q", err, out, c.want)
			}
		})
	}
}

func TestACachedResultHidesNoChangeInAProgram(t *testing.T) {
	build, err := os.ReadFile("build.go")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	write := func(file, text string) {
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	test := func() string { // Go caches no result that depends on a file of the last seconds
		out, _ := exec.Command("sh", "-c", "find . -exec touch -t 202001010000 {} + && go test -vet=off .").CombinedOutput()
		return string(out)
	}
	write("go.mod", "module m\ngo 1.26\n")
	write("build.go", string(build))
	write("build_test.go", `package testenv; import ("os/exec"; "testing")
		func Test(t *testing.T) {
			file := t.TempDir() + "/program"
			if err := Build(file, "./program"); err != nil { t.Fatal(err) }
			if err := exec.Command(file).Run(); err != nil { t.Fatal(err) }
		}`)
	write("program/main.go", `package main; import ("os"; "m/library"); func main() { os.Exit(library.Code) }`)
	write("library/library.go", "package library; const Code = 0")
	if first, second := test(), test(); !strings.Contains(second, "(cached)") {
		t.Fatalf("the result is not cached, so this test checks nothing:\n%s%s", first, second)
	}
	write("library/library.go", "package library; const Code = 42")
	if out := test(); !strings.Contains(out, "exit status 42") {
		t.Errorf("after a change in the program, go test prints:\n%s", out)
	}
}
