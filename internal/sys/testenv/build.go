package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// Build compiles a package into a static program, and calls [Sources] for it.
func Build(file, pkg string, flags ...string) error {
	if _, err := runGo(slices.Concat([]string{"build", "-o", file}, flags, []string{pkg})...); err != nil {
		return err
	}
	return TrackSources(pkg)
}

// BuildOnce is [Build] for a program that several tests share. The first call of path builds it. TestMain calls remove.
func BuildOnce(pkg string, flags ...string) (path func() (string, error), remove func()) {
	var dir string
	return sync.OnceValues(func() (file string, err error) {
		if dir, err = os.MkdirTemp("", "minato-test-"); err != nil {
			return "", err
		}
		file = filepath.Join(dir, filepath.Base(pkg))
		return file, Build(file, pkg, flags...)
	}), func() { os.RemoveAll(dir) }
}

// TrackSources ties the test's result to the sources of a program that it starts. Go's cache of results knows only the
// files that the test process itself has opened, and would hide a change in the program.
func TrackSources(pkg string) error {
	sources, err := runGo("list", "-deps", "-f", `{{if and .Module .Module.Main}}{{.Module.GoMod}}
{{.Dir}}{{range .EmbedFiles}}
{{$.Dir}}/{{.}}{{end}}{{end}}`, pkg)
	if err != nil {
		return err
	}

	for line := range strings.Lines(sources) {
		source, err := os.Open(strings.TrimSuffix(line, "\n")) // a folder stands for all its files
		if err != nil {
			return err
		}
		source.Close()
	}
	return nil
}

func runGo(args ...string) (string, error) {
	var problems strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = &problems
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run go %s for %s: %w\n%s", args[0], args[len(args)-1], err, &problems)
	}
	return string(out), nil
}
