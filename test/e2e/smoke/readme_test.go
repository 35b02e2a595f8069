//go:build linux

// Package smoke is the part of the end-to-end tests that `make test` runs: the README, on real pods.
package smoke

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/readme"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// The commands of the README work as printed, in the printed order, on one cluster.
func TestREADME(t *testing.T) {
	t.Parallel()
	testenv.RequireBinary(t, "script") // for output as on a terminal
	w := world.Start(t, world.Config{Images: []string{"nginx"}, IPv4: "the README shows IPv4"})
	run := checkout(t, w)
	readme.Follow(t, 2*time.Minute, run)
	ranges := w.Kubectl(t, "get", "node", "node1", "-o", "jsonpath={.spec.podCIDRs}")
	if !strings.Contains(ranges, "10.244.") || !strings.Contains(ranges, "fd00:") {
		t.Errorf("node1 has the pod CIDRs %s, want one of each IP family", ranges)
	}

	// The README names this command in a table.
	w.Kubectl(t, "create", "service", "clusterip", "web", "--tcp=80")
	w.Kubectl(t, "create", "ingress", "web", "--class=nginx", "--rule=web.example.com/*=web:80")
	works := regexp.MustCompile(`(?m)^works +default/web `)
	if r := run("bin/minato migrate ingress"); r.Err != nil || !works.MatchString(r.Output()) {
		t.Errorf("migrate ingress: %v, want success and %q in:\n%s", r.Err, works, r.Output())
	}
}

// checkout returns a function that runs a line in a folder whose bin/minato is the program for the world's instance.
func checkout(t *testing.T, w *world.World) func(line string) world.Result {
	t.Helper()
	dir := t.TempDir()
	script := "#!/bin/sh\n" +
		`[ "$1" != up ] || set -- "$@" --upstream-dns ` + netnstest.InternetAddr + "\n" +
		`exec minato "$@"` + "\n"
	if err := os.Mkdir(filepath.Join(dir, "bin"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "bin", "minato"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	return func(line string) world.Result {
		return w.Shell(dir, "export SUDO= KUBECONFIG="+w.UserKubeconfig()+"; "+line)
	}
}
