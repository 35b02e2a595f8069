// Package binaries checks what the programs link, and that they build for other systems.
package binaries

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

const module = "minato/"

const clientProgram = module + "cmd/kubectl-minato"

func goCommand(t *testing.T, env []string, args ...string) string {
	t.Helper()
	c := exec.CommandContext(t.Context(), "go", args...)
	c.Env = append(append(os.Environ(), "CGO_ENABLED=0"), env...)
	var problems strings.Builder
	c.Stderr = &problems
	out, err := c.Output()
	if err != nil {
		t.Fatalf("%s go %s: %v\n%s", strings.Join(env, " "), strings.Join(args, " "), err, &problems)
	}
	return string(out)
}

func TestTheClientLinksNoQUIC(t *testing.T) {
	const quic = "github.com/quic-go/quic-go\n"
	if strings.Contains(goCommand(t, nil, "list", "-deps", clientProgram), quic) {
		t.Error("kubectl-minato links quic-go, which only the proxy needs")
	}
	if !strings.Contains(goCommand(t, nil, "list", "-deps", module+"internal/proxy"), quic) {
		t.Error("the proxy does not link quic-go, so this test checks nothing")
	}
}

func TestTheClientIsSmall(t *testing.T) {
	const most = 67_900_000 // scripts/release refuses 70 MB, and other systems need up to 3% more than Linux
	file := filepath.Join(t.TempDir(), "kubectl-minato")
	if err := testenv.Build(file, clientProgram, "-ldflags=-s -w"); err != nil { // as `make client`
		t.Fatal(err)
	}
	built, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if built.Size() > most {
		t.Errorf("kubectl-minato has %d bytes, at most %d are allowed: import less", built.Size(), most)
	}
}

func TestTheClientHasEachAPIGroupThatItUses(t *testing.T) {
	accessor := regexp.MustCompile(`[. ]([A-Z][A-Za-z]+V\d[a-z0-9]*)\(\)`)
	files := goCommand(t, nil, "list", "-deps", "-f",
		"{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}\n{{end}}{{end}}", clientProgram)
	used, offered := map[string]string{}, map[string]bool{}
	for file := range strings.FieldsSeq(files) {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range accessor.FindAllStringSubmatch(string(text), -1) {
			used[m[1]] = file
			offered[m[1]] = offered[m[1]] || strings.HasSuffix(file, "/kube/apigroups.go")
		}
	}
	for group, file := range used {
		if !offered[group] {
			t.Errorf("%s uses %s; add it to commandGroups in package kube", file, group)
		}
	}
	if len(used) == 0 {
		t.Error("no API group was found, so this test checks nothing")
	}
}
