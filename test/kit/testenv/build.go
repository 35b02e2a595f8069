package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Build compiles a package into a static binary. The test's cached result then depends on the binary's sources.
func Build(file, pkg string, flags ...string) error { return buildIn(".", file, pkg, flags) }

func buildIn(dir, file, pkg string, flags []string) error {
	if _, err := runGo(dir, slices.Concat([]string{"build", "-o", file}, flags, []string{pkg})...); err != nil {
		return err
	}
	return trackSources(dir, pkg)
}

// trackSources opens the sources of a package. Go's test cache only tracks the files that the test process opens, so it
// would miss a change in a binary that the test starts.
func trackSources(dir, pkg string) error {
	sources, err := runGo(dir, "list", "-deps", "-f", `{{if and .Module .Module.Main}}{{.Module.GoMod}}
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

func runGo(dir string, args ...string) (string, error) {
	var problems strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = &problems
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run go %s for %s: %w\n%s", args[0], args[len(args)-1], err, &problems)
	}
	return string(out), nil
}
