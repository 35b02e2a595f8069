//go:build linux

package readme

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"minato/internal/cli/client"
)

var (
	linkTarget = regexp.MustCompile(`\]\([^)]+\)`)
	outline    = regexp.MustCompile(`(?m)^(#+ |- |\|)`)
	decimal    = regexp.MustCompile(`\d+\.\d+`)
)

func TestBothREADMEsHaveTheSameCommands(t *testing.T) {
	if diff := cmp.Diff(Code(t, "README.md"), Code(t, "README.ja.md")); diff != "" {
		t.Errorf("-English +Japanese:\n%s", diff)
	}
}

func TestBothREADMEsHaveTheSameOutlineLinksAndDecimals(t *testing.T) {
	for _, pattern := range []*regexp.Regexp{outline, linkTarget, decimal} {
		count := func(file string) map[string]int {
			counts := map[string]int{}
			for _, match := range pattern.FindAllString(strings.ReplaceAll(read(t, file), ".ja.md", ".md"), -1) {
				counts[match]++
			}
			return counts
		}
		if diff := cmp.Diff(count("README.md"), count("README.ja.md")); diff != "" {
			t.Errorf("-English +Japanese:\n%s", diff)
		}
	}
}

// GitHub shows about 95 columns of a code block beside a repository's sidebar.
func TestNoCodeBlockScrollsSideways(t *testing.T) {
	for _, file := range []string{"README.md", "README.ja.md"} {
		for _, block := range codeBlock.FindAllStringSubmatch(read(t, file), -1) {
			for line := range strings.SplitSeq(block[2], "\n") {
				columns := 0
				for _, r := range line {
					columns += min(utf8.RuneLen(r), 2) // Japanese characters are twice as wide
				}
				if columns > 92 {
					t.Errorf("%s has a line of %d columns: %s", file, columns, line)
				}
			}
		}
	}
}

// Follow needs root, so this checks for everybody that it finds its commands.
func TestTheTenCommandsAreFound(t *testing.T) { tenCommands(t) }

func TestTheLeadPrintsWhatItShowsAndItsFixWorks(t *testing.T) {
	line, shown := Lead(t)
	args, isCommand := strings.CutPrefix(line, "minato ")
	if !isCommand || !regexp.MustCompile(`^verdict .*\ncause .*\nfix .*\n\.\.\.\n$`).MatchString(shown) {
		t.Fatalf("the README must begin with a command, its verdict, cause and fix, but has:\n%s\n%s", line, shown)
	}
	const example = "examples/broken/web.yaml"
	fixed := strings.Replace(read(t, example), "app: wbe", "app: web", 1)

	t.Chdir("../../..")
	if got, code := runClient(t, args); code != 3 || !strings.HasPrefix(got, strings.TrimSuffix(shown, "...\n")) {
		t.Errorf("exit code %d, want 3; printed\n%s\nand the README shows\n%s", code, got, shown)
	}

	t.Chdir(t.TempDir())
	if err := os.MkdirAll(filepath.Dir(example), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(example, []byte(fixed), 0o644); err != nil {
		t.Fatal(err)
	}
	if got, code := runClient(t, args); code != 0 || !regexp.MustCompile(`^verdict +delivered`).MatchString(got) {
		t.Errorf("after the fix: exit code %d, want 0 and the verdict delivered in:\n%s", code, got)
	}
}

// runClient runs a command in this process, so that Go's cache of test results notices every change of the client.
func runClient(t *testing.T, args string) (output string, exitCode int) {
	t.Helper()
	var out strings.Builder
	root := client.NewRoot(&client.Options{})
	root.SetOut(&out)
	exitCode = client.Run(root, "minato", strings.Fields(args))
	return out.String(), exitCode
}
