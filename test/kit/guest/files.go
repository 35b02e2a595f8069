//go:build linux

package guest

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"minato/test/kit/recipe"
)

// Images returns files for Boot with stand-in images for the system's architecture, such as busybox.tar.
func (s System) Images(t *testing.T, names ...string) map[string]string {
	t.Helper()
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	if s.Arch != runtime.GOARCH {
		config := filepath.Join(t.TempDir(), "apt.conf")
		text := fmt.Sprintf(`APT { Architecture %[1]q; Architectures %[1]q; };
			Dir::State { lists %q; status "/dev/null"; }; Dir::Cache %q;`, s.Arch, t.TempDir(), t.TempDir())
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		t.Setenv("APT_CONFIG", config)
		onHost(t, "apt-get", "update")
	}
	archives, err := recipe.Tars(t.Context(), cache, names...)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for name, file := range archives {
		files[path.Base(name)+".tar"] = file
	}
	return files
}

// Suite is the tests of a package, to be run in a guest.
type Suite struct {
	Package string
	Tests   []string // empty: all
	Skip    string   // a pattern, as for go test
}

// name is also the suite's folder in /mnt.
func (s Suite) name() string {
	return strings.ReplaceAll(strings.TrimPrefix(s.Package, "minato/"), "/", "-")
}

// Compile adds the programs of suites, and their testdata, to the files for Boot.
func (s System) Compile(t *testing.T, files map[string]string, suites ...Suite) {
	t.Helper()
	for _, suite := range suites {
		dir := t.TempDir()
		onHost(t, "env", "GOARCH="+s.Arch, "CGO_ENABLED=0", "go", "test", "-vet=off", "-c", "-o", dir+"/test", suite.Package)
		onHost(t, "sh", "-ec", `cd "$(go list -f {{.Dir}} "$0")"; [ ! -d testdata ] || cp -r testdata "$1"`,
			suite.Package, dir)
		files[suite.name()] = dir
	}
}

// Test runs compiled suites as subtests, and as root. A skipped or a missing test is a failure.
func (g *Guest) Test(t *testing.T, suites ...Suite) {
	t.Helper()
	for _, s := range suites {
		t.Run(s.name(), func(t *testing.T) {
			chosen, passed := "", []string{"--- PASS"}
			if len(s.Tests) > 0 {
				chosen = "^(" + strings.Join(s.Tests, "|") + ")$"
			}
			for _, name := range s.Tests {
				passed = append(passed, "--- PASS: "+name+" ")
			}
			out := g.Run(t, fmt.Sprintf("cd /mnt/%s; $(command -v sudo) ./test -test.v -test.run '%s' -test.skip '%s'",
				s.name(), chosen, s.Skip), passed...)
			if strings.Contains(out, "--- SKIP") {
				t.Errorf("tests were skipped:\n%s", out)
			}
			t.Log(strings.Join(regexp.MustCompile(`(?m)Test\w+ \([0-9.]+s\)$`).FindAllString(out, -1), "\n"))
		})
	}
}

func onHost(t *testing.T, argv ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), argv[0], argv[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
}
