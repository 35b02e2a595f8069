package cli

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/cli/tutorial"
)

func TestCleaningAllLessonsReportsANamespaceThatStays(t *testing.T) {
	const kubectl = `#!/bin/sh
case "$1 $3" in
get*) printf '%s first Active' "$3" ;;
"delete stuck") echo 'the API is away' >&2; exit 1 ;;
esac
`
	host := &tutorialHost{baseDir: t.TempDir()}
	for _, dir := range []string{"bin", "stuck", "easy"} {
		if err := os.Mkdir(filepath.Join(host.baseDir, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(host.binDir(), "kubectl"), []byte(kubectl), 0o755); err != nil {
		t.Fatal(err)
	}

	run := &tutorialRun{out: io.Discard}
	err := run.cleanUpLessons(t.Context(), host, []tutorial.Lesson{{Name: "stuck"}, {Name: "easy"}}, nil)
	if err == nil || !strings.Contains(err.Error(), "the API is away") {
		t.Errorf("the error is %v", err)
	}
	for lesson, want := range map[string]bool{"stuck": true, "easy": false} {
		if _, err := os.Stat(filepath.Join(host.baseDir, lesson)); (err == nil) != want {
			t.Errorf("the files of %s: %v, want them kept: %t", lesson, err, want)
		}
	}
}
