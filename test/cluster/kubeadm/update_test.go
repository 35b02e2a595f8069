//go:build linux

package kubeadm

import (
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"minato/test/kit/previous"
)

// TestUpdate takes a cluster with the agents of the last release through the commands of
// docs/start/without-helm.md: to today's plain manifests, to the workloads of the chart, and back to kube-proxy
// and CoreDNS.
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

// previousTag is the tag of the last release's image.
const previousTag = "previous"

// pushPrevious builds the image of the last release, and also returns the directory with its source.
func (c *Cluster) pushPrevious(t *testing.T) (image, source string) {
	t.Helper()
	image = c.agentImage() + ":" + previousTag
	c.Outside.Run(t, c.bin+"image", "-push", image, filepath.Join(c.dir, "release.tar"),
		runtime.GOARCH+"="+previous.Agent(t))
	return image, previous.Source(t)
}

// installRelease installs the agent of the last release, with its plain manifests.
func (c *Cluster) installRelease(t *testing.T) {
	t.Helper()
	image, source := c.pushPrevious(t)
	c.Kubectl(t, "create", "secret", "generic", "--namespace=kube-system", "minato-heartbeat",
		"--from-literal=key="+strings.Repeat("k", 32))
	c.Kubectl(t, "apply", "--filename="+c.edit(t, c.Kubectl(t, "kustomize", filepath.Join(source, "deploy")),
		"localhost/minato-agent:latest", image,
		`# api-server: ["192.168.1.10:6443"]`, `api-server: ["`+c.Control.Addr+`:6443"]`))
	c.waitForAgents(t)
}
