package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Build compiles a package into a static binary, and calls [TrackSources] for it.
func Build(file, pkg string, flags ...string) error {
	if _, err := runGo(slices.Concat([]string{"build", "-o", file}, flags, []string{pkg})...); err != nil {
		return err
	}
	return TrackSources(pkg)
}

// TrackSources makes the test's cached result depend on the sources of a binary that it starts. Go's test cache only
// tracks the files that the test process opens, so it would miss a change in the binary.
func TrackSources(pkg string) error {
	sources, err := runGo("list", "-deps", "-f", `{{if and .Module .Module.Main}}{{.Module.GoMod}}
{{.Dir}}{{range .EmbedFiles}}
{{$.Dir}}/{{.}}{{end}}{{end}}`, pkg)
	if err != nil {
		return err
	}

	for line := range strings.Lines(sources) {
		source, err := os.Open(strings.TrimSuffix(line, "\n")) // opening a directory tracks all its files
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
