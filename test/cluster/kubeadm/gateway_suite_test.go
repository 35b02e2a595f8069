//go:build linux

package kubeadm

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"minato/internal/cluster/gatewayapi/bundle"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/world"
)

var (
	gatewayReport  = flag.String("gateway-report", "", "run the Gateway API's suite, and write its report to this file")
	gatewayVersion = flag.String("gateway-version", "unknown", "the version of minato, for that report")
	gatewayFlags   = flag.String("gateway-flags", "", "more flags of the Gateway API's suite")
)

const (
	gatewayModule = "../gatewaysuite" // chooses the version of the suite
	gatewayAPI    = "sigs.k8s.io/gateway-api"
)

// TestGatewayConformance runs the Gateway API's conformance suite on both kinds of cluster.
func TestGatewayConformance(t *testing.T) {
	if *gatewayReport == "" {
		t.Skip("start it with `make conformance SUITE=gateway`")
	}
	bin := cacheDir(t)
	goCommand(t, "test", "-C", gatewayModule, "-c", "-vet=off", "-o", bin+"gateway.test", gatewayAPI+"/conformance")
	goCommand(t, "build", "-C", gatewayModule, "-ldflags", "-s -w", "-o", bin, "tool")
	buildPrograms(t)
	images := writeGatewayImages(t, bin)

	t.Run("up", func(t *testing.T) {
		w := world.Start(t, world.Config{Up: []string{"--nodes", "3"}})
		if loaded := w.Shell(".", "minato image load "+images); loaded.Err != nil {
			t.Fatalf("load the images: %v\n%s", loaded.Err, loaded.Output())
		}
		w.Kubectl(t, "wait", "--for=condition=Accepted", "gatewayclass/minato")
		runGatewaySuite(t, w.Host, w.Kubeconfig(), *gatewayReport)
	})

	t.Run("agent", func(t *testing.T) {
		c := New(t)
		for _, n := range c.members() {
			n.Run(t, "ctr", "--namespace=k8s.io", "images", "import", images)
		}
		c.pushAgent(t)
		c.installChart(t, "--set=dns.serve=true,dns.clusterIP="+c.layout.dns())
		c.offerGateways(t)
		runGatewaySuite(t, c.Outside.NS, c.Kubeconfig("admin"), "")
	})
}

// offerGateways gives the installed minato an address pool and the Gateway API.
func (c *Cluster) offerGateways(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "apply", "--filename=../../../deploy/crds.yaml")
	c.Kubectl(t, "wait", "--for=condition=Established", "crd", "--all")
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"),
		"ADDRESS/32", within(c.layout.LAN, 0, 200)+"-"+within(c.layout.LAN, 0, 250)))
	c.awaitPods(t, time.Time{})

	t.Log("the CRDs come after minato has started")
	crds, err := bundle.ChannelDir("experimental")
	if err != nil {
		t.Fatal(err)
	}
	c.Kubectl(t, "apply", "--server-side", "--kustomize="+crds)
	c.Outside.Eventually(t, c.kubectl("wait", "--for=condition=Accepted", "gatewayclass/minato")...)
}

// runGatewaySuite runs the suite from a network, with the features in the status of the class. It keeps the report of a
// whole run with the default settings in the file keep, unless that is empty.
func runGatewaySuite(t *testing.T, from netns.NS, kubeconfig, keep string) {
	t.Helper()
	report := filepath.Join(t.TempDir(), "report.yaml")
	cmd := exec.Command(cacheDir(t)+"gateway.test", append([]string{
		"-test.v", "-test.timeout=2h", "-test.run=^TestConformance$/" + *focus, "-gateway-class=minato",
		"-conformance-profiles=" + strings.Join(gatewayProfiles, ","), "-report-output=" + report,
		"-organization=minato", "-project=minato", "-version=" + *gatewayVersion,
		"-url=https://example.com/minato", "-contact=https://example.com/minato/issues",
		// The pool of both clusters begins with the usable address. Other Gateways get theirs from its end.
		"-usable-address=172.30.0.200", "-unusable-address=192.0.2.50",
	}, strings.Fields(*gatewayFlags)...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := netnstest.Start(from, cmd); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("the suite does not pass: %v", err)
	}
	text := readFile(t, report)
	if keep != "" && *focus == "" && *gatewayFlags == "" {
		writeFile(t, keep, text, 0o644)
	}
	for _, fault := range gatewayFaults(text, *focus == "") {
		t.Error(fault)
	}
}

// moduleDir returns the folder with the source of a module that the suite needs.
func moduleDir(t *testing.T, module string) string {
	t.Helper()
	return goCommand(t, "list", "-C", gatewayModule, "-m", "-f", "{{.Dir}}", module)
}

// writeGatewayImages writes a stand-in for each image in the suite's manifests, and returns the path of the archive.
// Each has only the program of its name, from the folder bin.
func writeGatewayImages(t *testing.T, bin string) string {
	t.Helper()
	source := moduleDir(t, gatewayAPI+"/conformance")
	var manifests strings.Builder
	for _, pattern := range []string{"base/*.yaml", "tests/*.yaml"} {
		files, _ := filepath.Glob(filepath.Join(source, pattern))
		for _, file := range files {
			manifests.WriteString(readFile(t, file))
		}
	}
	all := map[name.Tag]v1.Image{}
	for _, found := range regexp.MustCompile(`image: (\S+/([\w-]+):\S+)`).FindAllStringSubmatch(manifests.String(), -1) {
		ref, program := found[1], found[2]
		tag, err := name.NewTag(ref)
		if err != nil {
			t.Fatal(err)
		}
		if all[tag] != nil {
			continue
		}
		standIn := suiteImage{files: []imageFile{{program, bin + program, 0o755}}, command: []string{"/" + program}}
		base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
			OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}})
		if err == nil {
			all[tag], err = standIn.make(base, ref)
		}
		if err != nil {
			t.Fatalf("make the image %s: %v", ref, err)
		}
	}
	archive := filepath.Join(t.TempDir(), "images.tar")
	if err := tarball.MultiWriteToFile(archive, all); err != nil {
		t.Fatalf("write the images of the suite: %v", err)
	}
	return archive
}
