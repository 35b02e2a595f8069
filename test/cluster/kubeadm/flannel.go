//go:build linux

package kubeadm

import (
	_ "embed"
	"regexp"
	"strings"
	"testing"
)

const flannelModule = "github.com/flannel-io/flannel v0.28.11"

//go:embed config/flannel.yaml
var flannelManifest string

// flannelMain returns the main file of Flannel's daemon, with VXLAN as its only backend. The others need large modules.
func flannelMain(t testing.TB) string {
	t.Helper()
	module := strings.Replace(flannelModule, " ", "@", 1)
	goCommand(t, "mod", "download", "-C", "/", module)
	source := readFile(t, goCommand(t, "list", "-C", "/", "-m", "-f", "{{.Dir}}", module)+"/main.go")
	return regexp.MustCompile(`/pkg/backend/\w+"`).ReplaceAllString(source, `/pkg/backend/vxlan"`)
}

// StartFlannel installs the pod network of a layout with Flannel. Its CNI plugin only calls the bridge plugin, so the
// nodes do that themselves.
func (c *Cluster) StartFlannel(t testing.TB) {
	t.Helper()
	image, err := withProgram(fromRecipes(t, "minato/netfilter")["minato/netfilter"], "flanneld", c.program(t, "flanneld"))
	if err != nil {
		t.Fatal(err)
	}
	c.push(t, "minato/flannel:test", image)
	manifest := strings.Replace(flannelManifest, "POD_CIDR", c.layout.PodCIDR, 1)
	c.Kubectl(t, "apply", "--filename="+c.write(t, "flannel.yaml", manifest))
	for _, m := range c.members() {
		m.Eventually(t, "test", "-s", "/run/flannel/subnet.env")
		c.configureCNI(t, m)
	}
	c.awaitNodes(t)
}
