//go:build linux

package kubeadm

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"minato/test/kit/guest"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// Cluster is a cluster that kubeadm has made. Unless its layout has the add-ons, it has no Service proxy and no DNS.
type Cluster struct {
	Control *Machine   // a Node with the control plane's taint, or Nodes[0] in a compact layout
	Nodes   []*Machine // that run ordinary pods
	Outside *Machine   // in the same networks, but no Node: it runs kubectl and the registry

	layout   Layout
	network  *netnstest.Topology // the router of the LAN, and the internet behind it
	registry string              // its address
	name     string              // of its folder and cgroups
	dir      string              // everything that the cluster writes
	bin      string              // the programs that were built for it
	client   string              // the path of kubectl
	setups   []func(testing.TB, *Machine)
}

// New starts a cluster with the default layout. Its nodes can pull the images (see test/cmd/images).
func New(t testing.TB, images ...string) *Cluster {
	t.Helper()
	return NewWith(t, Default, images...)
}

// NewWith starts a cluster and waits until its nodes are ready. The cluster ends with the test.
func NewWith(t testing.TB, layout Layout, images ...string) *Cluster {
	t.Helper()
	testenv.RequireMake(t)
	testenv.RequirePrivileges(t)
	expectPackages(t)
	layout.Version = cmp.Or(layout.Version, defaultVersion())
	c := &Cluster{layout: layout, name: fmt.Sprint(prefix, os.Getpid())}
	c.client = c.program(t, "kubectl")
	c.bin = build(t, "build", "tool")
	buildPrograms(t)
	sweep(t)
	t.Cleanup(func() { sweep(t) })
	c.dir = filepath.Join(os.TempDir(), c.name)
	if err := os.Mkdir(c.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	c.startLAN(t)
	c.Outside = c.addMachine(t, Host{"outside", within(layout.LAN, 0, 9)})
	for _, n := range layout.Nodes {
		c.Nodes = append(c.Nodes, c.addMachine(t, n))
	}
	c.Control = c.Nodes[0]
	if !layout.Compact {
		c.Control = c.addMachine(t, Host{"control", within(layout.LAN, 0, 10)})
	}
	c.startRegistry(t)
	t.Cleanup(func() { c.end(t) }) // before the registry ends, so that a cluster on hold can pull images
	c.pushRecipes(t, append(images, "minato/pause"))
	c.pushKubernetes(t)
	for _, m := range c.members() {
		c.installNode(t, m)
	}
	c.initAndJoin(t)
	switch {
	case !layout.Flannel:
		for _, m := range c.members() {
			c.startPodNetwork(t, m)
		}
		c.awaitNodes(t)
	case layout.Addons:
		c.StartFlannel(t)
	}
	if layout.Addons {
		c.awaitAddon(t, "kube-proxy")
		c.awaitAddon(t, "coredns")
	}
	return c
}

func (c *Cluster) awaitNodes(t testing.TB) {
	t.Helper()
	c.Kubectl(t, "wait", "--for=condition=Ready", "node", "--all", "--timeout=3m")
}

func (c *Cluster) addMachine(t testing.TB, h Host) *Machine {
	t.Helper()
	m := newMachine(t, h, c.dir)
	c.plugIn(t, m)
	return m
}

// members are the machines that have a Node. The control plane comes first.
func (c *Cluster) members() []*Machine {
	if c.layout.Compact {
		return c.Nodes
	}
	return append([]*Machine{c.Control}, c.Nodes...)
}

// end shows the logs of a test that failed, and lets a person look at the cluster while it still runs.
func (c *Cluster) end(t testing.TB) {
	logs, _ := filepath.Glob(filepath.Join(c.dir, "*", "log", "*.log"))
	for _, log := range logs {
		if t.Failed() {
			last, _ := exec.Command("tail", "-n", "20", log).Output()
			t.Logf("the end of %s:\n%s", log, last)
		}
	}
	if !*guest.Hold {
		return
	}
	fmt.Printf("The cluster runs until Ctrl+C. Its files are in %s. Enter a machine with:\n", c.dir)
	for _, m := range append([]*Machine{c.Outside}, c.members()...) {
		fmt.Printf("  nsenter -t %d -a env KUBECONFIG=%s PATH=%s:$PATH bash # %s\n", m.pid, c.Kubeconfig("admin"),
			filepath.Dir(c.client), m.Name)
	}
	interrupt := make(chan os.Signal, 1)
	signal.Notify(interrupt, unix.SIGINT, unix.SIGTERM)
	<-interrupt
}

// certificate is the file with the certificate of the cluster's authority.
func (c *Cluster) certificate() string { return filepath.Join(c.dir, "ca.crt") }

// start starts a program of Kubernetes, or one that was built for the cluster.
func (c *Cluster) start(t testing.TB, m *Machine, program string, args ...string) (stop func()) {
	t.Helper()
	return m.Start(t, append([]string{c.program(t, program)}, args...)...)
}

// Kubeconfig returns the file with which a user reaches the API from any machine.
func (c *Cluster) Kubeconfig(user string) string { return filepath.Join(c.dir, user+".kubeconfig") }

// writeUsers writes the kubeconfigs of the tests' own users, and the file with their tokens.
func (c *Cluster) writeUsers(t testing.TB) {
	t.Helper()
	// The users and their groups. The token of each is its name.
	users := map[string]string{"admin": "system:masters", "minato-agent": "", "system:kube-proxy": ""}
	var tokens strings.Builder
	for user, group := range users {
		fmt.Fprintf(&tokens, "%s,%[1]s,%[1]s,%s\n", user, group)
		c.write(t, user+".kubeconfig", fmt.Sprintf(`apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://%s:6443", certificate-authority: %q}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
`, c.Control.Addr, c.certificate(), user))
	}
	c.write(t, "tokens.csv", tokens.String())
}

func (c *Cluster) kubectl(args ...string) []string {
	return append([]string{c.client, "--kubeconfig=" + c.Kubeconfig("admin")}, args...)
}

// Kubectl runs kubectl with all rights and returns what it prints.
func (c *Cluster) Kubectl(t testing.TB, args ...string) string {
	t.Helper()
	return c.Outside.Run(t, c.kubectl(args...)...)
}

// write writes a file into the cluster's folder and returns its path.
func (c *Cluster) write(t testing.TB, name, content string) string {
	t.Helper()
	file := filepath.Join(c.dir, name)
	writeFile(t, file, content, 0o600)
	return file
}

// prefix begins the names of a cluster's folder and of the cgroups of its pods. The id of the test's process follows.
const prefix = "minato-cluster-"

// cgroupRoots are patterns for the roots of cgroups. Version 1 has one for each controller.
var cgroupRoots = []string{"/sys/fs/cgroup", "/sys/fs/cgroup/*"}

// sweep removes the folders and cgroups of this process's cluster and of those whose process was killed.
func sweep(t testing.TB) {
	t.Helper()
	found, _ := filepath.Glob(filepath.Join(os.TempDir(), prefix+"*"))
	for _, dir := range found {
		pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(dir), prefix))
		if err != nil || pid != os.Getpid() && unix.Kill(pid, 0) == nil {
			continue
		}
		removeCgroups(t, "/"+filepath.Base(dir), dir+"/*")
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	}
}

// removeCgroups removes a cgroup, and those of the containers of the machines whose folders match a pattern. Some
// kubelets ignore --cgroup-root, and containerd then chooses the place.
func removeCgroups(t testing.TB, parent, machines string) {
	t.Helper()
	names := []string{parent}
	containers, _ := filepath.Glob(machines + "/lib/containerd/io.containerd.grpc.v1.cri/*/*")
	for _, dir := range containers {
		names = append(names, "/k8s.io/"+filepath.Base(dir))
	}
	for _, root := range cgroupRoots {
		for _, name := range names {
			found, _ := filepath.Glob(root + name)
			for _, dir := range found {
				if err := os.RemoveAll(dir); err != nil {
					t.Error(err)
				}
			}
		}
	}
}
