//go:build linux

package kubeadm

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/world"
)

var (
	reports = flag.String("reports", "", "run upstream's conformance specs, and write their reports to this folder")
	focus   = flag.String("focus", "", "a regular expression of the specs to run (default: all that the target needs)")
	skip    = flag.String("skip", "", "a regular expression of the specs to leave out, with -focus")
)

// suitePrograms are built for TestConformance alone, beside the tools of go.mod.
var suitePrograms = []string{
	"github.com/onsi/ginkgo/v2/ginkgo",
	"go.etcd.io/etcd/server/v3",
	"k8s.io/kubernetes/cmd/kubectl", // of the same version as the specs
	"k8s.io/kubernetes/test/images/agnhost",
	"k8s.io/kubernetes/test/images/nonewprivs",
	"k8s.io/kubernetes/test/images/regression-issue-74839",
	"k8s.io/sample-apiserver",
}

// installContainerd lets the instances of a test use a newer containerd than Debian has. Some specs need it.
func installContainerd(t *testing.T, dir string) {
	t.Helper()
	const command, version = "github.com/containerd/containerd/v2/cmd/containerd", "@v2.4.3"
	t.Setenv("GOBIN", dir)
	t.Setenv("GOFLAGS", "")
	goCommand(t, "install", command+version, command+"-shim-runc-v2"+version)
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// TestConformance runs upstream's conformance specs on both kinds of cluster. For a whole run, it judges only whether
// the specs ran: test/cmd/conformancepage reads the reports.
func TestConformance(t *testing.T) {
	if *reports == "" {
		t.Skip("takes 40 minutes; start it with `make conformance`")
	}
	build(t, "build", append(suitePrograms, "tool")...)
	bin := build(t, "test", "-c", "-vet=off", "k8s.io/kubernetes/test/e2e")
	buildPrograms(t)
	images := filepath.Join(t.TempDir(), "images.tar")
	writeSuiteImages(t, images, suiteImages(bin, upstream(t, "Dir")))
	t.Run("up", func(t *testing.T) {
		installContainerd(t, filepath.Join(bin, "containerd"))
		w := world.Start(t, world.Config{Up: []string{"--nodes", "3"}})
		load := exec.Command(w.Minato, "image", "load", images, "--name", w.Name, "--state-dir", w.StateDir)
		if out, err := load.CombinedOutput(); err != nil { // takes longer than World lets a command run
			t.Fatalf("load the images: %v\n%s", err, out)
		}
		awaited, err := filepath.Abs("testdata/awaited.yaml") // kubectl runs in another folder
		if err != nil {
			t.Fatal(err)
		}
		w.Kubectl(t, "apply", "--filename="+awaited)
		runSuite(t, bin, w.Host, w.Kubeconfig(), `\[Conformance\]`)
	})
	t.Run("agent", func(t *testing.T) {
		c := New(t)
		for _, n := range c.members() {
			n.Run(t, "ctr", "--namespace=k8s.io", "images", "import", images)
		}
		c.pushAgent(t)
		c.installChart(t, "--set=dns.serve=true,dns.clusterIP="+c.layout.dns()) // see docs/start/install.md
		c.awaitPods(t, time.Time{})
		c.expectKubeDNS(t)
		runSuite(t, bin, c.Outside.NS, c.Kubeconfig("admin"), `\[sig-network\].*\[Conformance\]`)
	})
}

// runSuite runs specs from a network against a cluster. The report of a whole run replaces the last one of the target.
// That of a run with -focus has a name that test/cmd/conformancepage does not read, so that it cannot hide a failure.
func runSuite(t *testing.T, bin string, from netns.NS, kubeconfig, specs string) {
	t.Helper()
	if err := os.MkdirAll(*reports, 0o755); err != nil {
		t.Fatal(err)
	}
	target := filepath.Base(t.Name())
	report, replaced := target+"-"+upstream(t, "Version")+".xml", target+"-*.xml"
	if *focus != "" {
		specs, report = *focus, "focus-"+target+".xml"
		replaced = report
	}
	old, _ := filepath.Glob(filepath.Join(*reports, replaced))
	for _, file := range old {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	// Upstream's specs about preemption disturb each other if one begins while pods of the last one still exist. With this
	// seed, there are others between them.
	const seed = "--seed=2"
	cmd := exec.Command(bin+"ginkgo", "--procs="+fmt.Sprint(5*runtime.NumCPU()), "--timeout=6h", seed, "--no-color",
		"--silence-skips", "--output-dir="+*reports, "--junit-report="+report, "--focus="+specs,
		bin+"e2e.test", "--", "--kubeconfig="+kubeconfig, "--kubectl-path="+bin+"kubectl", "--dump-logs-on-failure=false")
	if *focus != "" && *skip != "" {
		cmd.Args = slices.Insert(cmd.Args, 1, "--skip="+*skip)
	}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := netnstest.Start(from, cmd); err != nil {
		t.Fatal(err)
	}
	ended := cmd.Wait() // with an error if a spec has failed
	if _, err := os.Stat(filepath.Join(*reports, report)); err != nil {
		t.Errorf("the suite has written no report: %v, %v", ended, err)
	}
	if *focus != "" && ended != nil {
		t.Errorf("the chosen specs do not pass: %v", ended)
	}
}
