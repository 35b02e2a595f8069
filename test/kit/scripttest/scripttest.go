// Package scripttest runs tests that are txtar archives. Each section of an archive is either an input, or a command
// with its expected output.
package scripttest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"
)

// SectionFunc handles one section of a txtar archive. If the section is a command, it runs it and returns the output.
type SectionFunc func(name string, text []byte) (output string, isCommand bool)

// Scripts is a directory of txtar archives.
type Scripts struct {
	Dir        string
	MinScripts int  // the test fails if Dir has fewer scripts
	Update     bool // write the output into the scripts, and do not compare it
}

// Run runs each script as a subtest. At the start of each, it calls begin to get the handler for the script's sections.
func (s Scripts) Run(t *testing.T, begin func(*testing.T) SectionFunc) {
	dir, err := filepath.Abs(s.Dir) // a script may change the working directory
	files, _ := filepath.Glob(filepath.Join(dir, "*.txtar"))
	if err != nil || len(files) < max(s.MinScripts, 1) {
		t.Fatalf("found only %d scripts in %s: %v", len(files), s.Dir, err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txtar"), func(t *testing.T) { s.runScript(t, file, begin(t)) })
	}
}

// runScript runs one txtar archive. A section that is a command must contain the command's output. With s.Update,
// runScript stores the actual output in the file instead of comparing it.
func (s Scripts) runScript(t *testing.T, file string, section SectionFunc) {
	archive, err := txtar.ParseFile(file)
	if err != nil {
		t.Fatal(err)
	}

	commands := 0
	for i, f := range archive.Files {
		got, isCommand := section(f.Name, f.Data)
		if !isCommand {
			continue
		}
		commands++
		if diff := cmp.Diff(string(f.Data), got); diff != "" && !s.Update {
			t.Errorf("%s differs (-want +got; go test -update writes it anew):\n%s", f.Name, diff)
		}
		archive.Files[i].Data = []byte(got)
	}

	if commands == 0 {
		t.Fatal("the script has no command")
	}

	if s.Update {
		if err := os.WriteFile(file, txtar.Format(archive), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
