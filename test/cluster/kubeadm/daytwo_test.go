//go:build linux

package kubeadm

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestDayTwo installs the chart, and runs the commands of docs/operate/status.md through the API server, the kubelets
// and containerd.
func TestDayTwo(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.Kubectl(t, "apply", "--filename=testdata/web.yaml", "--filename=testdata/ingress.yaml",
		"--filename=../../../deploy/crds.yaml")
	admin := commands{c, t, "admin"}
	admin.expect("status -v", 1, "minato is not installed in this cluster")
	c.installChart(t, "--wait")
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS", exposed))
	c.awaitPods(t, time.Time{})
	admin.expect("doctor", 0, "warn +kube-proxy +node1, node2: kube-proxy has rules", "warn +dns ",
		"warn +pods .*health checks of a load balancer is in use")
	c.minato(t, "migrate", "cluster", "--switch=proxy,dns")

	admin.expect("status -v", 0, "agents on 2 nodes", "minato-agent-.* - .* ok$", "minato-controller-.* yes .* ok$",
		"minato-dns-.* yes .* ok$", "minato-ingress-.* yes .* ok$", exposed+" +minato-system/minato-ingress +node")
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", exposed)
	announcer := c.announcerOf(t, exposed).Name
	admin.expect("status -v", 0, exposed+" +minato-system/minato-ingress +"+announcer+"$")
	admin.expect("doctor", 0, "ok +heartbeats", "ok +kernel +.* on 2 nodes", "ok +kube-proxy", "ok +nodes")
	admin.expect("diff", 0)
	for view, want := range map[string]string{"services": "default/web", "frontends": clusterIP, "addresses": exposed,
		"announcements": exposed + " +" + announcer, "routes": "default/web", "nftables": "10.96.0.80",
		"connections": "minato-system/minato-ingress", "dns": "web.default.svc.cluster.local"} {
		admin.expect("show -v "+view, 0, want)
	}
	c.Nodes[1].Run(t, "curl", "-sf", "-m", "5", clusterIP)
	admin.expect("flows -v svc/web", 0, "^node2 +tcp .* default/web "+clusterIP+" .* default/web-")
	admin.expect("explain -v "+clusterIP+" --from node/node2", 0, "^counted +by the kernel of node2.*: 1 forwarded",
		"receives heartbeats from node")
	admin.expect("explain -v http://"+exposed+"/ --from lan", 0, announcer+" announces", "^counted", "default/web-")
	admin.expect("explain -v "+c.Nodes[1].Addr+nodePort+" --from lan", 0, "^counted +by the kernel of node2")

	t.Log("a watch leaves no process behind")
	const processes = "pgrep -f '^/minato-agent --control'"
	stop := c.Outside.Start(t, admin.line("flows --watch --node node2")...)
	c.Nodes[1].Eventually(t, "sh", "-c", processes)
	c.Outside.Eventually(t, "sh", "-c",
		"curl -sf -m 2 "+c.Nodes[1].Addr+nodePort+" && grep '^new node2' /var/log/*minato*.log")
	stop()
	c.Nodes[1].Eventually(t, "sh", "-c", "! "+processes)

	t.Log("an interface that no node has")
	c.Kubectl(t, "patch", "l2advertisement", "default", "--namespace=metallb-system", "--type=merge",
		`--patch={"spec":{"interfaces":["eth9"]}}`)
	admin.expect("status -v", 1, exposed+" .* no node: .*only the interfaces eth9")
	admin.expect("explain -v "+exposed+":80 --from lan", 4,
		"^verdict +dropped.*\ncause +.*only the interfaces eth9")
	c.Kubectl(t, "delete", "ipaddresspools,l2advertisements", "--namespace=metallb-system", "--all")

	t.Log("an account with few rights")
	user := commands{c, t, "minato-agent"} // not the agents' service account
	user.expect("status -v", 1, "may not list pods in namespace minato-system and kube-system")
	c.Kubectl(t, "create", "clusterrolebinding", "user", "--clusterrole=view", "--user="+user.user)
	user.expect("status -v", 0, "Ready, but not asked",
		"lacks the permission `create pods/exec` in namespace minato-system")
	user.expect("explain -v web:80", 0, "lacks the permission `create pods/exec`")
	_, grants, _ := strings.Cut(readFile(t, "../../../docs/operate/status.md"),
		"\n    kubectl -n minato-system create role ")
	grants, _, _ = strings.Cut("kubectl -n minato-system create role "+grants, "\n\n")
	for line := range strings.Lines(strings.ReplaceAll(grants, "USER", user.user)) {
		c.Kubectl(t, strings.Fields(line)[1:]...)
	}
	c.Kubectl(t, "delete", "clusterrolebinding", "user")
	user.expect("status -v", 0, "minato-controller-.* yes .* ok$", "not checked: namespace kube-system")
	user.expect("diff", 0)
}

// commands runs minato with the account of a user.
type commands struct {
	*Cluster
	t    *testing.T
	user string
}

func (c commands) line(args string) []string {
	return slices.Concat([]string{os.Getenv("MINATO_BIN")}, strings.Fields(args),
		[]string{"--kubeconfig=" + c.Kubeconfig(c.user)})
}

// expect repeats a command until it has this exit code, and lines that match the regular expressions. No
// explanation may find a kernel that differs.
func (c commands) expect(args string, code int, patterns ...string) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Second) {
		begin := time.Now()
		out := c.Outside.Run(c.t, append([]string{"sh", "-c", `"$@" 2>&1; echo "exit $?"`, "sh"}, c.line(args)...)...)
		lacks := func(pattern string) bool { return !regexp.MustCompile("(?m)" + pattern).MatchString(out) }
		i := slices.IndexFunc(append(patterns, fmt.Sprintf("^exit %d$", code)), lacks)
		if i < 0 && lacks("^kernel ") {
			c.t.Logf("%s: minato %s took %s:\n%s", c.user, args, time.Since(begin).Round(10*time.Millisecond), out)
			return
		}
		if time.Now().After(deadline) {
			c.t.Errorf("%s: minato %s: want exit code %d and %q, got\n%s", c.user, args, code, patterns, out)
			return
		}
	}
}
