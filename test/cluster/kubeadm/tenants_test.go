//go:build linux

package kubeadm

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// One namespace cannot harm another through the proxy, and protected routes stay closed, wherever the proxy runs.
func TestTenants(t *testing.T) {
	t.Run("up", func(t *testing.T) {
		w := world.Start(t, world.Config{Images: []string{"nginx:1.12"}, IPv4: "its source ranges have only IPv4"})
		dir, err := filepath.Abs(".")
		if err != nil {
			t.Fatal(err)
		}
		testTenants(t, func(line string) (string, error) {
			r := w.Shell(dir, line)
			return r.Output(), r.Err
		})
	})
	for name, install := range map[string]func(*testing.T, *Cluster){
		"agents": func(t *testing.T, c *Cluster) {
			c.Kubectl(t, "apply", "--filename=../../../deploy/gateway.yaml")
			c.installAgents(t)
		},
		"pods": func(t *testing.T, c *Cluster) {
			c.pushAgent(t)
			c.installChart(t, "--set=ingress.replicas=1,dns.serve=true,dns.clusterIP="+c.layout.dns())
		},
	} {
		t.Run(name, func(t *testing.T) {
			layout := Default
			layout.Nodes, layout.Compact = layout.Nodes[:1], true // one proxy gives all answers
			c := NewWith(t, layout, "nginx:1.12")
			install(t, c)
			c.offerGateways(t)
			testTenants(t, func(line string) (string, error) {
				return c.Outside.Try("sh", "-ec", fmt.Sprintf("export KUBECONFIG=%s PATH=%s:$PATH; %s", c.Kubeconfig("admin"),
					filepath.Dir(c.client), line))
			})
		})
	}
}

// terminal runs a line of shell on a client that has kubectl.
type terminal func(line string) (output string, err error)

// await repeats a line until it succeeds with an output that begins with want.
func (run terminal) await(t *testing.T, line, want string) (output string) {
	t.Helper()
	poll.OKWithin(t, 90*time.Second, func() (err error) {
		if output, err = run(line); err != nil || !strings.HasPrefix(output, want) {
			return fmt.Errorf("%s: got %q, want %q: %v", line, output, want, err)
		}
		return nil
	})
	return output
}

func testTenants(t *testing.T, run terminal) {
	address := func(object, path string) string {
		return run.await(t, "kubectl -n a get "+object+" -o jsonpath={.status."+path+"}", "172.")
	}
	status := func(args string) string { return "curl -s -m 3 -o /dev/null -w %{http_code} " + args + " || true" }
	const (
		create     = "kubectl create ingress --class minato "
		annotation = " --annotation nginx.ingress.kubernetes.io/"
	)
	run.await(t, "sed s/NODE/"+address("node/node1", "addresses[0].address")+"/ testdata/tenants.yaml | "+
		"kubectl apply -f -", "")
	for _, args := range []string{
		"-n a shop --rule 'shop/*=web:80'" + annotation + "auth-url=http://auth.a.svc.cluster.local/",
		"-n a rest --rule '/docs/*=web:80'",
		"-n b thief --rule 'auth.a.svc.cluster.local/*=welcome:80' --rule 'node/*=node:10256'",
		"-n b rest --rule '/b/*=welcome:80'" + annotation + "use-regex=true",
		"-n b last --rule 'last/*=welcome:80'",
	} {
		run.await(t, create+args, "")
	}
	ingress := address("ingress/shop", "loadBalancer.ingress[0].ip")
	public, private := address("gateway/public", "addresses[0].value"), address("gateway/private", "addresses[0].value")
	for _, ready := range []string{ingress + " -H Host:last", ingress + " -H Host:shop -u me:me", public, private} {
		run.await(t, status(ready), "200")
	}

	for _, c := range []struct{ name, request, want string }{
		{"no other namespace answers for auth-url", ingress + " -H Host:shop", "401"},
		{"no ExternalName leads to a port of minato", ingress + "/livez -H Host:node", "503"},
		{"a rule without a host keeps its path", ingress + "/docs/", "200"},
		{"use-regex leaves the rules of others alone", ingress + "/DOCS/", "404"},
		{"ExternalAuth keeps a stranger out", public + "/login", "401"},
		{"ExternalAuth lets a user in", public + "/login -u me:me", "200"},
	} {
		if got, err := run(status(c.request)); got != c.want {
			t.Errorf("%s: got %s, want %s: %v", c.name, got, c.want, err)
		}
	}
	for _, c := range []struct{ name, change, request, want string }{
		{"source ranges", "kubectl -n a get gateway/private -o json | sed s,0.0.0.0/0,192.0.2.0/24, | kubectl replace -f -",
			private, "000"},
		{"a copied annotation", "kubectl -n a annotate httproute/web nginx.ingress.kubernetes.io/auth-type=basic",
			public, "500"},
		{"its removal", "kubectl -n a annotate httproute/web nginx.ingress.kubernetes.io/auth-type-", public, "200"},
		{"a SecurityPolicy", "kubectl apply -f testdata/security-policy.yaml", public, "500"},
		{"the owner's waiver", "kubectl -n a annotate httproute/web minato.io/serve-unprotected=true", public, "200"},
	} {
		t.Run(c.name, func(t *testing.T) {
			run.await(t, c.change, "")
			run.await(t, status(c.request), c.want)
		})
	}
}
