package archtest

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// folders are those below internal, from the top layer to the bottom one. Each may import only the ones after it, so no
// two folders import each other.
var folders = []string{
	"archtest", "cli", "migrate", "run", "agent", "node", "inspect",
	"gather", "liveness", "statuswriter", "source", "cluster", "proxy", "route", "loadbalancer", "dns", "dataplane",
	"apply", "model", "text", "sys",
}

// folderOf returns the folder below internal that holds a package, or "" for a package elsewhere.
func folderOf(pkg string) string {
	below, ok := strings.CutPrefix(pkg, "internal/")
	if !ok {
		return ""
	}
	folder, _, _ := strings.Cut(below, "/")
	return folder
}

func TestFoldersImportInOneDirection(t *testing.T) {
	for _, s := range sources(t) {
		for _, imp := range s.imports {
			own, ok := strings.CutPrefix(imp, module)
			from, to := folderOf(s.pkg), folderOf(own)
			if ok && from != "" && to != "" && slices.Index(folders, to) < slices.Index(folders, from) {
				t.Errorf("%s imports %s, but a folder may import only those after it in %q", s.file, imp, folders)
			}
		}
	}
}

func TestEveryFolderHasALayerAndIsInTheArchitecture(t *testing.T) {
	entries, err := os.ReadDir("..")
	if err != nil {
		t.Fatal(err)
	}
	architecture := pageAt(t, "ARCHITECTURE.md").text
	for _, e := range entries {
		if !slices.Contains(folders, e.Name()) {
			t.Errorf("internal/%s has no layer: move it into one of %q", e.Name(), folders)
		} else if !strings.Contains(architecture, "`"+e.Name()+"`") {
			t.Errorf("ARCHITECTURE.md does not name the folder %s", e.Name())
		}
	}
}
