//go:build linux

package kubeadm

import (
	_ "embed"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

// The files of a node.
var (
	//go:embed config/containerd.toml
	containerdConfig string
	//go:embed config/hosts.toml
	registryConfig string
	//go:embed config/systemctl
	systemctl string
)

// systemctlPath has to be given in full, because Machine looks for programs on the real machine.
const systemctlPath = "/usr/local/bin/systemctl"

// installNode does what the packages of kubeadm and containerd do, and starts containerd.
func (c *Cluster) installNode(t testing.TB, m *Machine) {
	t.Helper()
	m.Run(t, "rm", "-rf", "/etc/resolv.conf", "/etc/hosts", "/etc/cni", "/etc/containerd", "/etc/kubernetes")
	flags := "--cgroup-root=" + c.cgroup(m)
	if c.layout.DualStack {
		flags += " --node-ip=" + m.Addr + "," + m.addrIn(lan6)
	}
	hosts := "127.0.0.1 localhost\n"
	for _, n := range c.members() {
		hosts += n.Addr + " " + n.Name + "\n"
	}
	for file, content := range map[string]string{
		"/etc/resolv.conf":                               "nameserver " + netnstest.InternetAddr + "\n",
		"/etc/hosts":                                     hosts,
		"/etc/default/kubelet":                           fmt.Sprintf("KUBELET_EXTRA_ARGS=%q\n", flags),
		"/etc/containerd/config.toml":                    containerdConfig,
		"/etc/containerd/registries/_default/hosts.toml": strings.ReplaceAll(registryConfig, "REGISTRY", c.registry),
		systemctlPath:                                    systemctl,
	} {
		m.WriteFile(t, file, content)
	}
	m.Run(t, "chmod", "+x", systemctlPath)
	m.Run(t, "ln", "-sf", c.program(t, "kubelet"), c.program(t, "kubeadm"), "/usr/local/bin")
	c.startRuntime(t, m)
}

// cgroup holds the pods of a node.
func (c *Cluster) cgroup(m *Machine) string { return "/" + c.name + "/" + m.Name }

func (c *Cluster) startRuntime(t testing.TB, m *Machine) {
	t.Helper()
	// All these settings belong to the machine's network namespace.
	m.Run(t, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.bridge.bridge-nf-call-iptables=1")
	if c.layout.DualStack {
		m.Run(t, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1", "net.bridge.bridge-nf-call-ip6tables=1")
	}
	m.Start(t, "containerd")
	m.Eventually(t, "ctr", "version")
}

// Configure runs setup for every node and the control plane: now, and after each reboot before the kubelet starts.
func (c *Cluster) Configure(t testing.TB, setup func(t testing.TB, node *Machine)) {
	t.Helper()
	c.setups = append(c.setups, setup)
	for _, m := range c.members() {
		setup(t, m)
	}
}

// EnforcePolicies starts kube-router's engine for NetworkPolicies on every node. It knows only IPv4.
func (c *Cluster) EnforcePolicies(t testing.TB) {
	t.Helper()
	c.Configure(t, func(t testing.TB, m *Machine) {
		// It ends if the API is not there yet.
		m.Start(t, "sh", "-c", `until "$@"; do sleep 1; done`, "sh", c.bin+"policies", c.Kubeconfig("admin"),
			c.layout.ServiceCIDR)
	})
}

// Reboot cuts the power of a node and starts it again. Its files stay, and everything in the kernel is gone. Reboot
// returns when the kubelet has started; the API may still have the old status of the node's pods.
func (c *Cluster) Reboot(t testing.TB, m *Machine) {
	t.Helper()
	for link := range 2 {
		netnstest.Run(t, c.network.Host, "ip", "link", "delete", m.port(link))
	}
	m.halt()
	removeCgroups(t, c.cgroup(m), filepath.Join(c.dir, m.Name)) // old ones would delay the next kubelet by minutes
	m.boot(t)
	c.plugIn(t, m)
	c.startRuntime(t, m)
	if !c.layout.Flannel {
		c.startPodNetwork(t, m)
	}
	for _, setup := range c.setups {
		setup(t, m)
	}
	m.Run(t, systemctlPath, "restart", "kubelet")
}
