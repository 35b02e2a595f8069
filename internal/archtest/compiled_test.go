package archtest

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

// Kubernetes' packages take minutes to compile. These tests keep `make ci` from compiling them more often.

// script returns the words that one of the scripts prints.
func script(t *testing.T, name string, args ...string) []string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "../../scripts/"+name, args...).Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("scripts/%s has printed %q: %v", name, out, err)
	}
	return strings.Fields(string(out))
}

func TestTheAPIServerIsNotCompiledForTheRaceDetector(t *testing.T) {
	testenv.SkipIfShort(t)
	const linksIt = `{{$p := .}}{{range .Deps}}{{if eq . "k8s.io/apiserver/pkg/server"}}{{$p.ImportPath}}{{end}}{{end}}`
	list := []string{"list", "-test", "-f", linksIt}
	if found := goCommand(t, nil, append(list, script(t, "packages", "race")...)...); found != "" {
		t.Errorf("move these to the group plain in scripts/packages, and add them to scripts/test-race:\n%s", found)
	}
	if goCommand(t, nil, append(list, module+"internal/cluster/apiserver")...) == "" {
		t.Error("the API server was not found in its own package, so this test checks nothing")
	}
}

func TestTheQuickTestsCoverEveryJobWithoutTheAPIServer(t *testing.T) {
	testenv.SkipIfShort(t)
	quick := script(t, "packages", "quick")
	for pkg, want := range map[string]bool{
		"dataplane/nftables/kernel": true, "dns/server": true, "proxy": true, "loadbalancer/ipam": true,
		"inspect/explain": true, "cluster/apiserver": false, "statuswriter/gateway": false,
	} {
		if got := slices.Contains(quick, module+"internal/"+pkg); got != want {
			t.Errorf("`make test` has %s: %t, want %t", pkg, got, want)
		}
	}
}

func TestCIRunsWhatTheQuickTestsLeaveOut(t *testing.T) {
	testenv.SkipIfShort(t)
	quick, rest := script(t, "packages", "quick"), script(t, "packages", "rest")
	for _, pkg := range script(t, "packages", "race", "plain") {
		if !slices.Contains(quick, pkg) && !slices.Contains(rest, pkg) {
			t.Errorf("neither `make test` nor `make ci` runs %s", pkg)
		}
	}

	// Each of these uses -short in another way, except the last.
	for pkg, want := range map[string]bool{
		"proxy": true, "archtest": true, "model/netpol": true, "migrate/cutover": true, "route": true, "dns/server": false,
	} {
		if got := slices.Contains(rest, module+"internal/"+pkg); got != want {
			t.Errorf("`make ci` runs %s again: %t, want %t", pkg, got, want)
		}
	}
}

func TestAllModulesShareOneClientGo(t *testing.T) {
	testenv.SkipIfShort(t)
	const scheme = "k8s.io/client-go/kubernetes/scheme"
	list := func(folder string, args ...string) []string {
		return strings.Fields(goCommand(t, nil, append([]string{"list", "-C", "../../" + folder, "-deps"}, args...)...))
	}
	versions := func(folder string) []string {
		const format = `{{with .Module}}{{.Path}}@{{(or .Replace .).Version}}{{end}}`
		return slices.Compact(slices.Sorted(slices.Values(list(folder, "-f", format, "k8s.io/client-go/kubernetes"))))
	}
	ours, users := versions("."), 0
	for _, folder := range script(t, "modules") {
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
