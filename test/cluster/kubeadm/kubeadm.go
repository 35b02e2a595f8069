//go:build linux

package kubeadm

import (
	_ "embed"
	"slices"
	"strings"
	"testing"
	"text/template"
)

//go:embed config/kubeadm.yaml
var kubeadmTemplate string

// ignoredChecks are kubeadm's checks of the real machine, which need not be a good node.
const ignoredChecks = "SystemVerification,NumCPU,Mem,Swap,FileExisting-conntrack"

// kubeadmConfig writes kubeadm's configuration, with more flags for the API server, and returns the flag that names it.
func (c *Cluster) kubeadmConfig(t testing.TB, apiFlags ...string) string {
	t.Helper()
	flags := map[string]string{}
	for _, flag := range slices.Concat(c.layout.APIFlags, apiFlags) {
		name, value, _ := strings.Cut(strings.TrimPrefix(flag, "--"), "=")
		flags[name] = value
	}
	version := strings.TrimSpace(c.Control.Run(t, c.program(t, "kubeadm"), "version", "--output=short"))
	var config strings.Builder
	err := template.Must(template.New("kubeadm").Parse(kubeadmTemplate)).Execute(&config, struct {
		Layout
		Version, Dir, Ignored, PodCIDR6, ServiceCIDR6 string
		Flags                                         map[string]string
	}{c.layout, version, c.dir, ignoredChecks, podCIDR6, serviceCIDR6, flags})
	if err != nil {
		t.Fatal(err)
	}
	return "--config=" + c.write(t, "kubeadm.yaml", config.String())
}

// Kubeadm runs kubeadm on the control plane, and returns what it prints.
func (c *Cluster) Kubeadm(t testing.TB, args ...string) string {
	t.Helper()
	return c.Control.Run(t, append([]string{c.program(t, "kubeadm")}, args...)...)
}

// initAndJoin makes a cluster of the machines.
func (c *Cluster) initAndJoin(t testing.TB) {
	t.Helper()
	c.writeUsers(t)
	args := []string{"init", c.kubeadmConfig(t), "--skip-token-print"}
	if !c.layout.Addons {
		args = append(args, "--skip-phases=addon/kube-proxy,addon/coredns")
	}
	var asControlPlane []string
	if c.layout.Endpoint != "" {
		c.Configure(t, c.startKeepalived)
		key := "--certificate-key=" + strings.Repeat("ab", 32) // as in the configuration
		args, asControlPlane = append(args, "--upload-certs"), []string{"--control-plane", key}
	}
	c.Kubeadm(t, args...)
	c.Control.Run(t, "cp", "/etc/kubernetes/pki/ca.crt", c.certificate())
	join := strings.Fields(c.Kubeadm(t, "token", "create", "--print-join-command",
		"--kubeconfig=/etc/kubernetes/admin.conf"))
	join = join[slices.Index(join, "join"):]
	for _, m := range c.members() {
		if m != c.Control {
			m.Run(t, slices.Concat([]string{c.program(t, "kubeadm")}, join, asControlPlane,
				[]string{"--ignore-preflight-errors=" + ignoredChecks})...)
		}
		if m != c.Control && asControlPlane != nil {
			c.Kubectl(t, "taint", "node", m.Name, "node-role.kubernetes.io/control-plane-")
		}
		c.assignPodRanges(t, m)
	}
}

// StartAddon adds kubeadm's "kube-proxy" or "coredns" to a cluster whose layout has no add-ons.
func (c *Cluster) StartAddon(t testing.TB, name string) {
	t.Helper()
	c.Kubeadm(t, "init", "phase", "addon", name, c.kubeadmConfig(t))
	c.awaitAddon(t, name)
}

func (c *Cluster) awaitAddon(t testing.TB, name string) {
	t.Helper()
	kind := map[string]string{"kube-proxy": "daemonset/", "coredns": "deployment/"}[name]
	c.Kubectl(t, "rollout", "status", "--namespace=kube-system", kind+name, "--timeout=5m")
}

// killAPI kills the API server. It stays away until startAPI.
func (c *Cluster) killAPI(t testing.TB) {
	t.Helper()
	c.Control.Run(t, "sh", "-ec", "rm /etc/kubernetes/manifests/kube-apiserver.yaml; kill -9 $(pidof kube-apiserver)")
}

// startAPI starts the API server again, with more flags, and waits for it.
func (c *Cluster) startAPI(t testing.TB, flags ...string) {
	t.Helper()
	c.Kubeadm(t, "init", "phase", "control-plane", "apiserver", c.kubeadmConfig(t, flags...))
	c.Outside.Eventually(t, c.kubectl("get", "--raw=/readyz")...)
}
