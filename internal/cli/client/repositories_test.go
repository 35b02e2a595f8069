package client

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/scripttest"
	"minato/test/kit/testenv"
)

var update = flag.Bool("update", false, "write what comes out into the scripts")

// TestRepositories runs testdata/repositories/*.txtar. A section whose name starts with "$" is a command with its
// output and its exit code. Any other section is a file, which is written before the commands after it.
func TestRepositories(t *testing.T) { runScripts(t, "testdata/repositories") }

// TestCharts is TestRepositories with the real Helm.
func TestCharts(t *testing.T) {
	testenv.WithEachHelm(t, func(t *testing.T) { runScripts(t, "testdata/charts") })
}

func runScripts(t *testing.T, folder string) {
	scripttest.Scripts{Dir: folder, Update: *update}.Run(t, func(t *testing.T) scripttest.SectionFunc {
		t.Chdir(t.TempDir())
		return func(name string, text []byte) (string, bool) {
			if args, isCommand := strings.CutPrefix(name, "$ "); isCommand {
				return string(transcript(strings.Fields(args))), true
			}
			if err := write(name, string(text)); err != nil {
				t.Fatal(err)
			}
			return "", false
		}
	})
}

func TestARepositoryCannotLeadToOtherFiles(t *testing.T) {
	const (
		outside = "{apiVersion: v1, kind: Service, metadata: {name: canary}, token: canary}"
		set     = `{apiVersion: argoproj.io/v1alpha1, kind: ApplicationSet, metadata: {name: a}, spec: {
generators: [{git: {files: [{path: PATH}]}}], template: {spec: {source: {path: k}, destination: {name: "{{token}}"}}}}}`
	)
	for name, c := range map[string]struct{ link, to, text string }{
		"a link to a file":        {"a.yaml", "../outside/a.yaml", ""},
		"a link into .git":        {"a.yaml", ".git/a.yaml", ""},
		"a linked kustomization":  {"kustomization.yaml", "../outside/a.yaml", ""},
		"parameters in a link":    {"a.txt", "../outside/a.yaml", strings.Replace(set, "PATH", "a.txt", 1)},
		"parameters below a link": {"up", "..", strings.Replace(set, "PATH", "up/outside/a.yaml", 1)},
		"names of folders": {"up", "..", strings.NewReplacer("files", "directories", "PATH", `"up/outside/*"`,
			"{{token}}", "{{path}}").Replace(set)},
		"parameters in .git": {"up", "..", strings.Replace(set, "PATH", ".git/a.yaml", 1)},
		"the path of an Application": {"up", "../outside",
			"{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a}, spec: {source: {path: up}}}"},
	} {
		t.Chdir(t.TempDir())
		err := errors.Join(write("outside/a.yaml", outside), write("outside/canary/a.yaml", ""),
			write("own/.git/a.yaml", outside), write("own/b.yaml", c.text),
			write("own/k/web.yaml", webManifests), os.Symlink(c.to, "own/"+c.link))
		if err != nil {
			t.Fatal(err)
		}
		out := string(transcript([]string{"explain", "--all", "-v", "-f", "own"}))
		if strings.Contains(out, "canary") || strings.Contains(out, "token") || !strings.Contains(out, "1 Service") {
			t.Errorf("%s:\n%s", name, out)
		}
	}
}

func TestAFileOfGitCryptIsNoError(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(write("web.yaml", webManifests), write("secret.yaml", "\x00GITCRYPT\x00\xed")); err != nil {
		t.Fatal(err)
	}
	if out := string(transcript([]string{"explain", "--all", "-v", "-f", "."})); strings.Contains(out, "error") ||
		!strings.Contains(out, "secret.yaml: git-crypt") {
		t.Error(out)
	}
}

func write(file, text string) error {
	return errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644))
}

func transcript(args []string) []byte {
	out, err := execute(args...)
	exit := &ExitError{}
	if err != nil && !errors.As(err, &exit) {
		exit = &ExitError{ExitFailed, err}
	}
	if exit.Err != nil {
		out += exit.Error() + "\n"
	}
	return fmt.Appendf(nil, "%sexit %d\n", out, exit.Code)
}
