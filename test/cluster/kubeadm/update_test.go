//go:build linux

package kubeadm

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// release is the commit from which TestUpdate starts.
const release = "8b0c187"

// TestUpdate takes a cluster with the agents of a release through the commands of docs/start/without-helm.md: to
// today's plain manifests, to the workloads of the chart, and back to kube-proxy and CoreDNS.
func TestUpdate(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.installRelease(t)
	toMinato, _ := documentedPatches(t)
	c.shell(t, toMinato)
	address := within(layout.LAN, 0, 200)
	c.Kubectl(t, "apply", "--filename=../../../deploy/crds.yaml", "--filename=testdata/ingress.yaml",
		"--filename=testdata/web.yaml")
	c.Kubectl(t, "wait", "--for=condition=Established", "crd", "--all")
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS", address))
	c.awaitWeb(t)
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", address)
	key := func() string {
		return c.Kubectl(t, "get", "secret", "--namespace=kube-system", "minato-heartbeat", "--output=jsonpath={.data}")
	}
	before, services := key(), c.ways(t, "web", clusterIP, nodePort)
	withIngress := append([]way{c.ingress("web", address+":80")}, services...)
	values := c.write(t, "values.yaml", fmt.Sprintf("image: {repository: %q}\nagent: {config: {api-server: [%q], "+
		"service-cidr: [%s]}}\n", c.agentImage(), c.Control.Addr+":6443", layout.ServiceCIDR))
	helm := func(verb string, flags ...string) {
		c.helm(t, append([]string{verb, "minato", chart(), "--namespace=kube-system",
			"--values=" + values, "--force-conflicts", "--wait"}, flags...)...)
		c.waitForAgents(t)
	}

	c.losslessly(t, "the plain manifests", append([]way{c.ingress("web", c.Nodes[1].Addr+":80")}, withIngress...), func() {
		c.Kubectl(t, "apply", "--filename="+c.manifest(t))
		c.waitForAgents(t)
		c.minato(t, "migrate", "cluster", "--switch=proxy")
	})
	c.losslessly(t, "the workloads", withIngress, func() {
		helm("install", "--take-ownership", "--set=agent.components={proxy,dns,loadbalancer,ingress}")
		c.minato(t, "migrate", "cluster", "--switch=dns")
		helm("upgrade")
	})
	if key() != before {
		t.Error("the heartbeat key has changed")
	}
	c.expectNoSecrets(t, "kube-system")
	c.Kubectl(t, "delete", "--filename=testdata/ingress.yaml")
	c.Kubectl(t, "delete", "ipaddresspools", "--namespace=metallb-system", "--all")
	c.losslessly(t, "the way back", services, func() {
		c.minato(t, "migrate", "cluster", "--revert=proxy,dns")
		c.helm(t, "uninstall", "minato", "--namespace=kube-system")
	})
	c.expectNoTables(t)
}

// pushRelease builds the image of a release from its source.
func (c *Cluster) pushRelease(t *testing.T, release string) (image, source string) {
	t.Helper()
	source = filepath.Join(cacheDir(t), release) // always the same, so that Go's cache helps
	const script = `mkdir -p "$1" && git -C ../../.. archive "$2" | tar -x -C "$1"`
	if out, err := exec.Command("sh", "-c", script, "sh", source, release).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v\n%s", release, err, out)
	}
	goCommand(t, "build", "-C", source, "-ldflags=-s -w", "./cmd/minato-agent")
	image = c.agentImage() + ":" + release
	c.Outside.Run(t, c.bin+"image", "-push", image, filepath.Join(c.dir, "release.tar"),
		runtime.GOARCH+"="+filepath.Join(source, "minato-agent"))
	return image, source
}

// installRelease installs the agent of the release, with the manifests of that time.
func (c *Cluster) installRelease(t *testing.T) {
	t.Helper()
	image, source := c.pushRelease(t, release)
	c.Kubectl(t, "create", "secret", "generic", "--namespace=kube-system", "minato-heartbeat",
		"--from-literal=key="+strings.Repeat("k", 32))
	c.Kubectl(t, "apply", "--filename="+c.edit(t, c.Kubectl(t, "kustomize", filepath.Join(source, "deploy")),
		"localhost/minato-agent:latest", image,
		`# api-server: ["192.168.1.10:6443"]`, `api-server: ["`+c.Control.Addr+`:6443"]`))
	c.waitForAgents(t)
}
