package binaries

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Kubernetes' packages take minutes to compile. These tests keep `make ci` from compiling them more often.

// script returns the words that a line of Bash prints, with the functions of scripts/steps.sh.
func script(t *testing.T, line string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", ". scripts/steps.sh; "+line)
	cmd.Dir = "../../.."
	out, err := cmd.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("%s has printed %q: %v", line, out, err)
	}
	return strings.Fields(string(out))
}

// linking returns those of the packages whose tests link the API server.
func linking(t *testing.T, packages ...string) string {
	const linksIt = `{{$p := .}}{{range .Deps}}{{if eq . "k8s.io/apiserver/pkg/server"}}{{$p.ImportPath}}{{end}}{{end}}`
	return goCommand(t, nil, append([]string{"list", "-test", "-f", linksIt}, packages...)...)
}

func TestTheAPIServerIsNotCompiledForTheRaceDetector(t *testing.T) {
	if found := linking(t, script(t, "race_packages")...); found != "" {
		t.Errorf("leave these out of race_packages in scripts/steps.sh:\n%s", found)
	}
	if linking(t, module+"internal/cluster/apiserver") == "" {
		t.Error("the API server was not found in its own package, so this test checks nothing")
	}
}

func TestTheQuickTestsCoverEveryJobWithoutTheAPIServer(t *testing.T) {
	quick := script(t, "quick_packages")
	for _, pkg := range []string{"dataplane/nftables/kernel", "dns/server", "proxy", "loadbalancer/ipam", "inspect/explain"} {
		if !slices.Contains(quick, module+"internal/"+pkg) {
			t.Errorf("`make test` lacks %s", pkg)
		}
	}
	if found := linking(t, quick...); found != "" {
		t.Errorf("add these to slow_directories in scripts/steps.sh:\n%s", found)
	}
}

func TestCIRunsWhatTheQuickTestsLeaveOut(t *testing.T) {
	quick, rest := script(t, "quick_packages"), script(t, "other_packages")
	suite := regexp.MustCompile(`^minato/(bench|test/(integration|kernel|e2e|oracle|vm|stress))(/|$)`)
	for _, pkg := range script(t, "tested ./...") {
		places := 0
		for _, found := range []bool{slices.Contains(quick, pkg), slices.Contains(rest, pkg), suite.MatchString(pkg)} {
			if found {
				places++
			}
		}
		if places != 1 {
			t.Errorf("%s is in %d of these, want one: `make test`, the rest of the unit tests, another tier", pkg, places)
		}
	}
}

func TestAllModulesShareOneClientGo(t *testing.T) {
	const scheme = "k8s.io/client-go/kubernetes/scheme"
	list := func(folder string, args ...string) []string {
		return strings.Fields(goCommand(t, nil, append([]string{"list", "-C", "../../../" + folder, "-deps"}, args...)...))
	}
	versions := func(folder string) []string {
		const format = `{{with .Module}}{{.Path}}@{{(or .Replace .).Version}}{{end}}`
		return slices.Compact(slices.Sorted(slices.Values(list(folder, "-f", format, "k8s.io/client-go/kubernetes"))))
	}
	ours, users := versions("."), 0
	for _, folder := range script(t, "scripts/modules") {
		if !slices.Contains(list(folder, "-test", "./..."), scheme) {
			continue
		}
		users++
		theirs := versions(folder)
		for _, version := range ours {
			if path, _, _ := strings.Cut(version, "@"); !slices.Contains(theirs, version) {
				t.Errorf("run: go -C %s mod edit -replace %s=%s", folder, path, version)
			}
		}
	}
	if users < 2 {
		t.Error("no other module uses client-go, so this test checks nothing")
	}
}
