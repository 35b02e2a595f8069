package archtest

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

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

// listed is a package as `go list` prints it.
type listed struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	checked         map[string]*types.Package // all packages before it
}

func (p listed) Import(path string) (*types.Package, error) {
	return p.checked[cmp.Or(p.ImportMap[path], path)], nil
}

// Compiling for another system takes minutes. Checking the types, without the functions of dependencies, takes seconds.
func TestTheClientBuildsForMacOSAndWindows(t *testing.T) {
	for _, system := range []string{"darwin", "windows"} {
		t.Run(system, func(t *testing.T) {
			list := json.NewDecoder(strings.NewReader(goCommand(t, []string{"GOOS=" + system, "GOARCH=amd64"}, "list",
				"-deps", "-json=ImportPath,Dir,GoFiles,ImportMap", clientProgram)))
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			for positions := token.NewFileSet(); list.More(); {
				p := listed{checked: checked}
				if err := list.Decode(&p); err != nil {
					t.Fatal(err)
				}
				if checked[p.ImportPath] == nil {
					checked[p.ImportPath] = p.check(t, positions)
				}
			}
			if checked[module+"internal/inspect/explain"] == nil {
				t.Error("the list does not have package explain, so this test checks nothing")
			}
		})
	}
}

func (p listed) check(t *testing.T, positions *token.FileSet) *types.Package {
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	config := types.Config{Importer: p, IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module)}
	checked, err := config.Check(p.ImportPath, positions, files, nil)
	if err != nil {
		t.Fatal(err)
	}
	return checked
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
	goCommand(t, nil, "build", "-ldflags=-s -w", "-o", file, clientProgram) // as `make client`
	built, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if built.Size() > most {
		t.Errorf("kubectl-minato has %d bytes, at most %d are allowed: import less", built.Size(), most)
	}
}
