//go:build linux

package walkthrough

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// dashboardObjects are a Service with two pods' worth of endpoints, one of which is not ready, and one that has none.
const dashboardObjects = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: TYPE
ports: [{port: 8080}]
endpoints:
- {addresses: ["POD1"], nodeName: node1, targetRef: {kind: Pod, namespace: default, name: web-a}}
- {addresses: ["POD2"], nodeName: node2, targetRef: {kind: Pod, namespace: default, name: web-b}}
- {addresses: ["POD3"], nodeName: node3, targetRef: {kind: Pod, namespace: default, name: web-c}, conditions: {ready: false}}
---
apiVersion: v1
kind: Service
metadata: {name: nobody}
spec: {selector: {app: nobody}, ports: [{port: 80}]}
`

// The page shows what there is, follows changes, and explains a connection between two things that are chosen, by
// mouse and by keyboard.
func TestDashboard(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{})
	url := dashboard(t, w)
	if r := w.OnLAN("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}",
		strings.Join(strings.Split(url, "/")[:3], "/")+"/state"); r.Stdout != "404" {
		t.Errorf("without the secret: %s", r.Output())
	}
	b := w.Browse(t, url, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	b.Until(t, `document.querySelectorAll(".node > .thing").length == 3`)
	b.Eval(t, `document.getElementById("show-lists").click()`)
	a := world.Default()
	objects := strings.NewReplacer("TYPE", a.Type, "POD1", a.Pod(1, 91), "POD2", a.Pod(2, 91), "POD3",
		a.Pod(3, 91)).Replace(dashboardObjects)
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+objects+"\nEND"); r.Err != nil {
		t.Fatal(r.Output())
	}
	b.Until(t, `!!document.querySelector('[data-key="backend/default/web-c"]')`) // live, without loading anew
	b.Until(t, `[...document.querySelectorAll(".node > .thing")].every(n => n.textContent.includes("all applied"))`)

	const service = `document.querySelector('[data-key="service/default/web"]')`
	b.Eval(t, `document.querySelector('[data-key="lan"]').click()`)
	b.Eval(t, service+".click()")
	b.Until(t,
		`document.getElementById("verdict").textContent == "dropped" || document.getElementById("verdict").textContent == "refused"`)
	b.Eval(t, `document.querySelector('[data-key="node/node1"]').click()`)
	b.Until(t, `document.getElementById("verdict").textContent == "delivered"`)
	if got := b.Eval(t,
		`[...document.querySelectorAll("[data-reached] strong")].map(e => e.textContent).join(" ")`); got != "web-a web-b" {
		t.Errorf("marked as reached: %q", got)
	}
	if got := b.Eval(t, `document.querySelectorAll("#lines path").length`); got != "3" {
		t.Errorf("%s lines to three endpoints", got)
	}
	b.Screenshot(t, "dashboard")

	b.Key(t, "Escape")
	b.Eval(t, `document.querySelector('[data-key="node/node2"]').focus()`)
	b.Key(t, "Enter")
	b.Eval(t, service+".focus()")
	b.Key(t, "Enter")
	b.Until(t, `document.getElementById("verdict").textContent == "delivered"`)
	said := b.Names(t, "button", "heading", "status")
	for _, want := range []string{
		"button Service default/web, ClusterIP, 2 of 3 endpoints ready",
		"button Service default/nobody, ClusterIP, no endpoints",
		"button pod default/web-c, not ready, of default/web",
		"heading Where does a connection go?",
	} {
		if !slices.Contains(said, want) {
			t.Errorf("a screen reader does not say %q, but:\n%s", want, strings.Join(said, "\n"))
		}
	}
	w.Kubectl(t, "delete", "service", "web")
	b.Until(t, `!document.querySelector('[data-key="service/default/web"]')`)
	b.Until(t, `document.getElementById("answer").textContent.includes("no Service has the address")`)
}

// longObjects have long names, a node without addresses, and a problem that takes a long sentence.
const longObjects = `
apiVersion: v1
kind: Node
metadata: {name: ip-192-168-101-23.eu-central-1.compute.internal}
---
apiVersion: v1
kind: Service
metadata: {name: kube-prometheus-stack-alertmanager}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
apiVersion: v1
kind: Service
metadata: {name: not-allowed, annotations: {metallb.io/loadBalancerIPs: 192.0.2.7}}
spec: {type: LoadBalancer, ports: [{port: 80}]}
`

func TestDashboardFitsWindowsOfAllWidths(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{})
	b := w.Browse(t, dashboard(t, w), "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+longObjects+"\nEND"); r.Err != nil {
		t.Fatal(r.Output())
	}
	b.Until(t, `!!document.querySelector('[data-key="service/default/not-allowed"]')`)
	b.Until(t, `document.querySelectorAll(".node > .thing").length == 4`)
	b.Eval(t, `document.getElementById("show-lists").click()`)
	b.Until(t, `document.getElementById("cluster").textContent.includes("not-allowed")`)
	b.Eval(t, `document.querySelector('[data-key="node/node1"]').click()`)
	b.Eval(t, `document.querySelector('[data-key="service/default/kube-prometheus-stack-alertmanager"]').click()`)
	b.Until(t, `document.getElementById("answer").textContent.includes("alertmanager")`)
	for _, width := range []int{390, 1000, 1400, 1920} {
		b.Resize(t, width, 900)
		b.Screenshot(t, fmt.Sprintf("dashboard-%d", width))
		if cut := b.Eval(t, `[document.documentElement, ...document.querySelectorAll("body *")]
			.filter(e => !e.closest("svg") && e.clientWidth && e.scrollWidth > e.clientWidth).map(e => e.tagName + "#" + e.id).join(" ")`); cut != "" {
			t.Errorf("%d pixels: too wide for their place: %s", width, cut)
		}
		if broken := b.Eval(t, brokenWords); broken != "" {
			t.Errorf("%d pixels: words of the table are broken: %s", width, broken)
		}
	}
}

// brokenWords lists the words of the Cluster table that are on more than one line.
const brokenWords = `(() => {
	const broken = [], texts = document.createTreeWalker(document.getElementById("cluster"), NodeFilter.SHOW_TEXT);
	for (let text; text = texts.nextNode();) for (const word of text.data.matchAll(/[a-z]+/gi)) {
		const range = document.createRange();
		range.setStart(text, word.index);
		range.setEnd(text, word.index + word[0].length);
		if (range.getClientRects().length > 1) broken.push(word[0]);
	}
	return broken.join(" ");
})()`

// dashboard starts `minato dashboard` until the test ends, and returns the page's address.
func dashboard(t *testing.T, w *world.World) (url string) {
	t.Helper()
	d := w.Daemon(t, "/", w.Minato, "dashboard", "--url", "--name", w.Name, "--state-dir", w.StateDir)
	poll.OKWithin(t, netTime, func() error {
		if out := d.Output(); strings.HasSuffix(out, "/\n") {
			url = strings.TrimSpace(out)
			return nil
		}
		return fmt.Errorf("minato dashboard prints no address: %q", d.Output())
	})
	return url
}
