//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const callers = `
{apiVersion: v1, kind: Pod, metadata: {name: wiki, labels: {app: wiki}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "8080"]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: wiki}, spec: {selector: {app: wiki}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: cart, namespace: shop}, data: {SHORT_ADDR: "wiki:80"}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: cart, namespace: shop}, spec: {selector: {matchLabels: {app: cart}},
  template: {metadata: {labels: {app: cart}}, spec: {terminationGracePeriodSeconds: 0, containers: [{name: main,
    image: busybox, imagePullPolicy: Never, command: [sleep, "600"], envFrom: [{configMapRef: {name: cart}}],
    env: [{name: WIKI_ADDR, value: "wiki.default:80"}]}]}}}}
---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: closed}, spec: {endpointSelector: {}, ingress: [{}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: wiki}, spec: {routes: [{services: [{name: gone}]}]}}
`

func openCRD(group, version, kind, plural string) string {
	return fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %[4]s.%[1]s},
  spec: {group: %[1]s, scope: Namespaced, names: {kind: %[3]s, plural: %[4]s}, versions: [{name: %[2]s, served: true,
    storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
---
`, group, version, kind, plural)
}

func TestAllFindsTheSettingWhoseCallFails(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}, Images: []string{"busybox"}})
	w.Kubectl(t, "create", "namespace", "shop")
	for _, manifests := range []string{openCRD("cilium.io", "v2", "CiliumNetworkPolicy", "ciliumnetworkpolicies") +
		openCRD("traefik.io", "v1alpha1", "IngressRoute", "ingressroutes"), callers} {
		if r := w.Shell("/", "kubectl apply -f - <<'END'\n---\n"+manifests+"END"); r.Err != nil {
			t.Fatal(r.Output())
		}
		w.Kubectl(t, "wait", "--for=condition=Established", "crd/ciliumnetworkpolicies.cilium.io",
			"crd/ingressroutes.traefik.io")
	}
	// The server has no page, so its error 404 is the sign of a delivered connection.
	for setting, sign := range map[string]string{"WIKI_ADDR": "404", "SHORT_ADDR": "bad address"} {
		poll.OKWithin(t, podTime, func() error {
			r := w.Shell("/", "kubectl -n shop exec deploy/cart -- sh -c 'wget -qO- http://$"+setting+"'")
			if !strings.Contains(r.Output(), sign) {
				return fmt.Errorf("%s: %s", setting, r.Output())
			}
			return nil
		})
	}
	for _, flags := range []string{"", " --kubeconfig " + w.Kubeconfig()} {
		r := w.Shell("/", "minato explain -A --calls"+flags)
		for _, want := range []string{"0 broken, 1 warning", "SHORT_ADDR in ConfigMap cart names wiki:80: Service wiki " +
			"exists in namespace default, not in shop", "wiki.default:80 (WIKI_ADDR): delivered",
			"CiliumNetworkPolicy default/closed has no effect", "IngressRoute default/wiki has no effect"} {
			if r.Err != nil || !strings.Contains(r.Stdout, want) {
				t.Errorf("%q: want %q and exit code 0, got %d:\n%s", flags, want, r.Code(), r.Output())
			}
		}
		if r := w.Shell("/", "minato explain -A --strict"+flags); r.Code() != 6 {
			t.Errorf("%q: exit code %d with --strict:\n%s", flags, r.Code(), r.Output())
		}
	}
	w.Kubectl(t, "-n", "shop", "annotate", "deploy/cart", "minato.io/ignore=NameMistaken")
	if r := w.Shell("/", "minato explain -A --strict"); r.Err != nil {
		t.Errorf("with minato.io/ignore: %v\n%s", r.Err, r.Output())
	}
}
