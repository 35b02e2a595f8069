package binaries

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"
)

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
func TestTheProgramsBuildForOtherSystems(t *testing.T) {
	for _, tt := range []struct{ system, arch, programs string }{
		{"darwin", "amd64", clientProgram},
		{"windows", "amd64", clientProgram},
		{"linux", "arm64", module + "cmd/..."},
	} {
		t.Run(tt.system+"-"+tt.arch, func(t *testing.T) {
			list := json.NewDecoder(strings.NewReader(goCommand(t, []string{"GOOS=" + tt.system, "GOARCH=" + tt.arch}, "list",
				"-deps", "-json=ImportPath,Dir,GoFiles,ImportMap", tt.programs)))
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
