package remote

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/inspect/explain/check"
)

func setting(name, value string) string {
	return fmt.Sprintf("env: [{name: %s, value: %q}]", name, value)
}

// findingsOf lists the findings and the notes of a report.
func findingsOf(r check.Report) string {
	var all []string
	for _, f := range append(r.Findings, r.Notes...) {
		all = append(all, fmt.Sprintf("%s %s %s/%s", f.Severity, f.Code, f.Kind, f.Name))
	}
	return strings.Join(all, "; ")
}

func TestAllFollowsTheCallsOfWorkloads(t *testing.T) {
	others := deployment("shop", "wiki", "", "") + service("shop", "wiki") + deployment("data", "db", "", "") +
		service("data", "db")
	cart := func(address string) string { return deployment("shop", "cart", "", setting("WIKI_ADDR", address)) }
	withSpec := func(spec string) string {
		return strings.Replace(cart("wiki:80"), "serviceAccountName", spec+", serviceAccountName", 1)
	}
	ignoring := func(codes string) string {
		return strings.Replace(cart("wiki:81"), "namespace: shop",
			"namespace: shop, annotations: {minato.io/ignore: "+codes+"}", 1)
	}
	const uses = "envFrom: [{configMapRef: {name: all}}]"
	shared := func(address string) string {
		return deployment("shop", "cart", "", uses) + deployment("shop", "till", "", uses) +
			"{apiVersion: v1, kind: ConfigMap, metadata: {name: all, namespace: shop}, data: {URL: '" + address + "'}}\n---\n"
	}
	only := func(app string) string {
		return networkPolicy("shop", "p", "podSelector: {matchLabels: {app: wiki}}, "+
			"ingress: [{from: [{podSelector: {matchLabels: {app: "+app+"}}}]}]")
	}
	for _, c := range []struct{ name, manifests, want string }{
		{"a call that works", cart("wiki:80"), ""},
		{"also to another namespace", cart("db.data:80"), ""},
		{"a wrong port", cart("wiki:81"), "doubtful PortMissing Deployment/cart"},
		{"the port of the pods", cart("wiki:8080"), "doubtful PortMissing Deployment/cart"},
		{"a misspelled name", cart("wikis:80"), "doubtful NameMistaken Deployment/cart"},
		{"a similar name with other ports", cart("wikis:7878"), "note NameMissing Deployment/cart"},
		{"a missing namespace", cart("db:80"), "doubtful NameMistaken Deployment/cart"},
		{"a name like no other", cart("assistant:80"), "note NameMissing Deployment/cart"},
		{"the workload's own name", cart("cart:80"), "note NameMistaken Deployment/cart"},
		{"a name outside", cart("example.org:443"), ""},
		{"a name that an operator may create", cart("pg-rw:5432") +
			document("postgresql.cnpg.io/v1", "Cluster", "pg, namespace: shop", ""), ""},
		{"the node's DNS", withSpec("dnsPolicy: Default"), "doubtful DNSUnused Deployment/cart"},
		{"the node's network", withSpec("hostNetwork: true"), "doubtful DNSUnused Deployment/cart"},
		{"a policy for others", cart("wiki:80") + only("wiki"), "doubtful PolicyBlocks Deployment/cart"},
		{"a policy without DNS", cart("wiki:80") + networkPolicy("shop", "p", "podSelector: {matchLabels: {app: cart}}, "+
			"policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]"), "doubtful PolicyBlocksDNS NetworkPolicy/p"},
		{"an accepted finding", ignoring("PortMissing"), ""},
		{"another one is accepted", ignoring("NameMistaken"), "doubtful PortMissing Deployment/cart"},
		{"a mistake in a shared ConfigMap", shared("http://wiki:81"), "doubtful PortMissing ConfigMap/all"},
		{"not all of its users need a setting", shared("http://wiki") + only("cart"), "note PolicyBlocks Deployment/till"},
	} {
		r, err := CheckFiles(t.Context(), stdin(others+c.manifests))
		if err != nil || len(r.Errors) > 0 {
			t.Fatal(c.name, err, r.Errors)
		}
		strict := map[bool]int{true: 6}[strings.HasPrefix(c.want, "doubtful")]
		usual := map[bool]int{true: 6}[strings.Contains(c.want, "NetworkPolicy")]
		if got := findingsOf(r); got != c.want || r.ExitCode(false) != usual || r.ExitCode(true) != strict {
			t.Errorf("%s: exit code %d, with --strict %d, and %q, want %q", c.name, r.ExitCode(false), r.ExitCode(true), got,
				c.want)
		}
	}
}

func TestAFindingNamesTheLineOfItsSetting(t *testing.T) {
	const cart = `apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec:
      volumes: [{name: files, configMap: {name: files}}]
      containers:
      - name: main
        volumeMounts: [{name: files, mountPath: /etc/cart}]
        env:
        - name: WIKI_HOST
          value: wiki
        - name: WIKI_PORT
          value: "81"
`
	const patch = `apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  template:
    spec:
      containers:
      - name: main
        env:
        - name: COLOR
          value: red
        - name: SEARCH_URL
          value: http://wiki:82
`
	r, err := CheckFiles(t.Context(), folder(t, "cart.yaml", cart, "patch.yaml", patch,
		"wiki.yaml", deployment("shop", "wiki", "", "")+service("shop", "wiki"),
		"cart.conf", "# the wiki\n\nurl = http://admin:hush@wiki:83/hush\n",
		"cart.env", "COLOR=red\nB_URL=http://wiki:85\n",
		"kustomization.yaml", "resources: [cart.yaml, wiki.yaml]\npatches: [{path: patch.yaml}]\nconfigMapGenerator:\n"+
			"- {name: files, namespace: shop, files: [cart.conf], envs: [cart.env],\n  literals: ['A_URL=http://wiki:84']}\n"))
	var got []string
	for _, f := range r.Findings {
		got = append(got, filepath.Base(f.Position)+" "+f.Setting)
	}
	if err != nil || len(got) != 5 || strings.Contains(fmt.Sprintf("%+v", r.Findings), "hush") ||
		!says(strings.Join(got, ","), "cart.yaml:17 WIKI_PORT", "patch.yaml:13 SEARCH_URL", "cart.conf:3 cart.conf",
			"kustomization.yaml:5 A_URL", "cart.env:2 B_URL") {
		t.Errorf("%q, %v", got, err)
	}
}

// Allocations stand for the cost, because they do not depend on the machine's speed.
func TestTenTimesTheWorkloadsCostTenTimesAsMuch(t *testing.T) {
	for _, address := range []string{"app%d:80", "app%d:81"} {
		cost := func(workloads int) float64 {
			var all strings.Builder
			for i := range workloads {
				name, next := fmt.Sprint("app", i), (i+1)%workloads
				all.WriteString(deployment("shop", name, "", setting("NEXT_ADDR", fmt.Sprintf(address, next))) +
					service("shop", name) + networkPolicy("shop", name, fmt.Sprintf("podSelector: {matchLabels: {app: app%d}}, "+
					"ingress: [{from: [{podSelector: {matchLabels: {app: %s}}}]}]", next, name)))
			}
			return testing.AllocsPerRun(1, func() {
				if r, err := CheckFiles(t.Context(), stdin(all.String())); err != nil || len(r.Calls) != workloads {
					t.Fatal(len(r.Calls), err)
				}
			})
		}
		if few, many := cost(30), cost(300); many > 12*few {
			t.Errorf("%s: %.0f allocations for 30 workloads, and %.0f for 300", address, few, many)
		}
	}
}
