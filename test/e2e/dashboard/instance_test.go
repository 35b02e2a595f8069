//go:build linux

package dashboard

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/world"
)

// objects are a Service without pods that has an endpoint on node2, an Ingress for it, a Service that selects nothing,
// and an account that may read only their namespace.
const objects = `---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80, targetPort: 8080}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: %s
ports: [{port: 8080}]
endpoints: [{addresses: [%q], nodeName: node2, targetRef: {kind: Pod, namespace: shop, name: web-a}}]
---
{apiVersion: v1, kind: Service, metadata: {name: nobody}, spec: {selector: {app: nobody}, ports: [{port: 80}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: store}
spec:
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: viewer, namespace: shop}]
`

// The same real instance is shown through its control socket, and through its API with an account for one namespace.
func TestTheCommandShowsAnInstanceAndACluster(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{})
	shell := func(line string) {
		t.Helper()
		if r := w.Shell("/", line); r.Err != nil {
			t.Fatal(r.Output())
		}
	}
	a := world.Default()
	shell("kubectl -n shop apply -f - <<'END'\n" + fmt.Sprintf(objects, a.Type, a.Pod(2, 91)) + "END")
	open := func(flags ...string) page {
		t.Helper()
		p, url := browse(t, w, flags...)
		server := strings.Join(strings.Split(url, "/")[:3], "/")
		if r := w.OnLAN("curl", "-s", server+"/state"); !strings.HasPrefix(r.Stdout, "404") {
			t.Errorf("without the secret: %s", r.Output())
		}
		p.show("lists")
		return p
	}

	own := open("--name", w.Name, "--state-dir", w.StateDir)
	own.has("#problems .cause", "app=nobody")
	own.is("#problems .subject", "Service shop/nobody")
	own.is(".node > .thing > span", "all applied | all applied | all applied")
	own.is(`.node .tiles [aria-label^="Ingress proxy"] strong`, "Ingress proxy | Ingress proxy | Ingress proxy")
	own.press("node/node1")
	own.press("ingress/shop/store/0")
	own.has(`#way [data-role="Ingress proxy"]`, "Ingress proxy of node1")
	own.has(`#way [data-role=backend]`, "shop/web-a")
	own.fits("ingress")

	viewer := filepath.Join(t.TempDir(), "kubeconfig")
	shell(fmt.Sprintf(`cp %s %s && token=$(kubectl -n shop create token viewer) &&
		kubectl config --kubeconfig %[2]s set-credentials viewer --token "$token" &&
		kubectl config --kubeconfig %[2]s set-context --current --user viewer`, w.Kubeconfig(), viewer))
	if r := w.OnLAN(w.Minato, "dashboard", "--url", "--kubeconfig", viewer, "-n", "default"); r.Code() != 1 ||
		!strings.Contains(r.Stderr, "may not list") {
		t.Errorf("in another namespace: exit code %d, %s", r.Code(), r.Output())
	}
	other := open("--kubeconfig", viewer, "-n", "shop")
	other.has("#summary", "2 Services")
	other.has("#problems .cause", "app=nobody")
	other.press("service/shop/web")
	other.has(`#way [data-role=backend]`, "shop/web-a")
	other.Screenshot(t, "namespace")
	w.Kubectl(t, "-n", "shop", "delete", "service", "nobody")
	other.is("#summary strong", "No problems")

	if r := w.Verb("down"); r.Err != nil {
		t.Fatal(r.Output())
	}
	own.has("#outage", "The connection to minato is lost")
	other.has("#outage", "API does not answer")
	for _, p := range []page{own, other} {
		p.is("#summary[data-outcome=passes]", "")
	}
	other.has("#services", "web")
	other.Screenshot(t, "outage")
	if r := w.Verb("up", "--detach", "--kubeconfig", w.UserKubeconfig()); r.Err != nil {
		t.Fatal(r.Output())
	}
	w.Kubectl(t, "-n", "shop", "create", "service", "clusterip", "later", "--tcp", "80")
	for _, p := range []page{own, other} {
		p.has("#problems", "later")
		p.is("#outage", "")
	}
}
