package cli

import (
	"fmt"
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
"get foreign") printf '  Active' ;;
"get unread") echo 'access is denied' >&2; exit 1 ;;
get*) printf '%s first Active' "$3" ;;
"delete stuck") echo 'the API is away' >&2; exit 1 ;;
esac
`
	host := &tutorialHost{baseDir: t.TempDir()}
	for _, dir := range []string{"bin", "stuck", "unread", "foreign", "easy"} {
		if err := os.Mkdir(filepath.Join(host.baseDir, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(host.binDir(), "kubectl"), []byte(kubectl), 0o755); err != nil {
		t.Fatal(err)
	}

	run := &tutorialRun{out: io.Discard}
	lessons := []tutorial.Lesson{{Name: "stuck"}, {Name: "unread"}, {Name: "foreign"}, {Name: "easy"}}
	text := fmt.Sprint(run.cleanUpLessons(t.Context(), host, lessons, nil))
	for words, want := range map[string]bool{"the API is away": true, "access is denied": true, "foreign": false} {
		if strings.Contains(text, words) != want {
			t.Errorf("the error is %q; want %q in it: %t", text, words, want)
		}
	}
	for lesson, want := range map[string]bool{"stuck": true, "unread": true, "foreign": false, "easy": false} {
		if _, err := os.Stat(filepath.Join(host.baseDir, lesson)); (err == nil) != want {
			t.Errorf("the files of %s: %v, want them kept: %t", lesson, err, want)
		}
	}
}
