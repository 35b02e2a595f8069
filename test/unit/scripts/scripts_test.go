//go:build linux

package scripts

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

// programs maps the name of an imitated program to its shell script.
type programs map[string]string

// run runs a line of shell in a copy of the Makefile and the scripts, and returns its output and its exit code. Unless
// they are imitated, the programs that would change the machine fail.
func run(t *testing.T, line string, imitated programs) string {
	t.Helper()
	testenv.RequireBinary(t, "make")
	dir, bin := t.TempDir(), t.TempDir()
	makefile, err := os.ReadFile("../../../Makefile")
	err = errors.Join(err, os.WriteFile(dir+"/Makefile", makefile, 0o644),
		os.CopyFS(dir+"/scripts", os.DirFS("../../../scripts")),
		os.WriteFile(dir+"/go.mod", []byte("go 1.27.0\ntoolchain go1.27.3\n"), 0o644))
	const forbidden = `echo "unexpected: $0 $*" >&2; exit 1`
	for _, set := range []programs{{"go": forbidden, "sudo": forbidden, "apt-get": forbidden}, imitated} {
		for name, script := range set {
			err = errors.Join(err, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o755))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", line+"; echo exit $?")
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "TOP=" + dir}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// oldGo imitates a Go that ignores GOTOOLCHAIN, like Debian 12's. download is its `go mod download`.
func oldGo(download string) string {
	return `case $2 in GOVERSION) echo go1.19.8;; download) ` + download + `;; esac`
}

// switchingGo imitates a Go that follows GOTOOLCHAIN. Its commands print the release that runs them.
func switchingGo(version string, online bool) string {
	return fmt.Sprintf(`version='%s'
		case ${GOTOOLCHAIN:-local} in
		local | "$version") ;;
		*) %t || { echo "go: download $GOTOOLCHAIN: GOPROXY=off" >&2; exit 1; }; version=$GOTOOLCHAIN;;
		esac
		echo "$version"`, version, online)
}

func TestTheFirstCommandsOnOtherMachines(t *testing.T) {
	const (
		toolchain = `mkdir -p bin pkg/tool/os; echo 'echo fetched' | tee bin/go >pkg/tool/os/vet; echo "\"Dir\": \"$PWD\","`
		oneSuite  = "mkdir -p test/integration/a; touch test/integration/a/a_test.go; : >scripts/setup; " +
			"SUITE=a RUN=TestA scripts/test-tier integration"
		refused = "\n`make try` needs no privileges.*\nmake: .*\nexit 2\n$"
	)
	for _, c := range []struct {
		name, line string
		imitated   programs
		want       string
	}{
		{"a user whom sudo refuses", "make up", programs{"id": "echo 1000", "sudo": "exit 1"},
			"^cannot start a cluster: you are not root.*" + refused},
		{"root without CAP_SYS_ADMIN", "make up", programs{"id": "echo 0", "unshare": "exit 1"},
			"^cannot start a cluster: root lacks .*" + refused},
		{"root without CAP_NET_ADMIN", "make up", programs{"id": "echo 0", "unshare": "echo 0x1ffffffefff"},
			"^cannot start a cluster: root lacks .*" + refused},
		{"macOS", "make up", programs{"uname": "echo Darwin"}, "^cannot start a cluster: .* not Linux" + refused},
		{"CI without privileges asks for no password", "CI=true make test; sort -u asked",
			programs{"id": "echo 1000", "sudo": `echo "sudo $1" >>"$TOP/asked"; exit 1`, "go": switchingGo("go1.27.3", true)},
			"no test may be left out, but you are not root.*\nmake: .*Error 1\nsudo -n\nexit 0\n$"},
		{"an apt-get that fails", "sed -i s/git=git/absent=absent/ scripts/setup; scripts/setup test",
			programs{"id": "echo 0", "apt-get": "exit 100", "go": switchingGo("go1.27.3", true)},
			"cannot install .*absent.*\nthe tests that need them are left out\nexit 0"},
		{"an unknown stage", "make ci STEP=kernal", nil, `^unknown STEP "kernal"; choose from: .*kernel`},
		{"an unknown suite", "mkdir -p test/kernel/bgp; touch test/kernel/bgp/a_test.go; SUITE=pgb scripts/test-tier kernel",
			nil, `^unknown SUITE "pgb"; choose from: bgp\nexit 2`},
		{"a test that runs", oneSuite, programs{"go": "echo 'ok  a 0.1s'"}, "^ok  a 0.1s\nexit 0"},
		{"a test that fails", oneSuite, programs{"go": "echo 'FAIL a'; exit 1"}, "^FAIL a\nexit 1"},
		{"a pattern that selects no test", oneSuite, programs{"go": "echo 'ok  a 0.1s [no tests to run]'"},
			"\nno test in test/integration/a matches RUN=TestA\nexit 1"},
		{"a later patch", "make -s agent", programs{"go": switchingGo("go1.27.10 X:nodwarf5", true)},
			"^go1.27.10 X:nodwarf5\nexit 0"},
		{"a later patch that GOTOOLCHAIN names", "GOTOOLCHAIN=go1.27.10+auto make -s agent",
			programs{"go": switchingGo("go1.26.8", true)}, "^go1.27.10\nexit 0"},
		{"the Go that an earlier pin has left", `mkdir -p .cache/go/bin; echo go1.26.12 >.cache/go/VERSION
			echo 'echo go1.26.12' | install /dev/stdin .cache/go/bin/go; make -s agent; make -s agent`,
			programs{"go": switchingGo("go1.27.10", true)}, "^go1.27.3\ngo1.27.10\nexit 0"},
		{"an earlier patch", "make -s agent", programs{"go": switchingGo("go1.27.0", true)}, "^go1.27.3\nexit 0"},
		{"an earlier version that is told not to switch", "GOTOOLCHAIN=local make -s agent; ls -A | grep cache",
			programs{"go": switchingGo("go1.24.4", true)}, "^go1.27.3\nexit 1"},
		{"an earlier version without a proxy", "scripts/setup-go", programs{"go": switchingGo("go1.26.8", false)},
			"^go: download go1.27.3: GOPROXY=off\ninstall go1.27.3, .*\nexit 1"},
		{"the first patch of a later version", "make -s agent", programs{"go": switchingGo("go1.28.0", true)},
			"^go1.27.3\nexit 0"},
		{"a later version without a proxy", "make -s agent", programs{"go": switchingGo("go1.28.0", false)},
			"building with go1.28.0, .*\ngo1.28.0\nexit 0"},
		{"a release takes no other patch", "make release", programs{"go": switchingGo("go1.27.10", false)},
			"^go: download go1.27.3.*\ninstall go1.27.3, .*\nmake: .*\nexit 2"},
		{"a Go that cannot switch", "make -s agent", programs{"go": oldGo(toolchain)},
			"^fetching go1.27.3 .*\nfetched\nexit 0"},
		{"a second run leaves the fetched Go alone", "scripts/setup-go && scripts/setup-go",
			programs{"go": oldGo(strings.Replace(toolchain, "fetched", "go1.27.3", 1))}, "^fetching go1.27.3 .*\nexit 0"},
		{"a Go that cannot switch, without a proxy", "scripts/setup-go",
			programs{"go": oldGo(`echo '"Error": "GOPROXY=off"'; exit 1`)},
			"cannot fetch go1.27.3: GOPROXY=off\ninstall go1.27.3, .*\nexit 1"},
		{"a build that fails", "scripts/build .",
			programs{"go": `[ $1 = list ] || { echo fmt; echo x.go:1: undefined; exit 1; }`}, "x.go:1: undefined\nexit 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := run(t, c.line, c.imitated); !regexp.MustCompile(c.want).MatchString(got) {
				t.Errorf("%s prints\n%s\nwant %q", c.line, got, c.want)
			}
		})
	}
}
