//go:build linux

package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// app returns a Deployment that serves HTTP at port 80, and calls the given Services again and again.
func app(name string, calls ...string) string {
	return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s}, spec: {selector: {matchLabels: {app: %[1]s}},
  template: {metadata: {labels: {app: %[1]s}}, spec: {terminationGracePeriodSeconds: 0, containers: [{name: main,
    image: busybox, command: [sh, -c, 'httpd; while sleep 2; do for s in %s; do wget -qO- $s & done; done']}]}}}}
`, name, strings.Join(calls, " "))
}

func service(name string, targetPort int) string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {selector: {app: %[1]s}, ports: [{port: 80, targetPort: %d}]}}
`, name, targetPort)
}

const onlyAPIReachesDB = `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: only-api}, spec: {
  podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: api}}}]}]}}
`

// browse starts `minato dashboard`, and opens its page.
func browse(t *testing.T, w *world.World, flags ...string) (p page, url string) {
	t.Helper()
	d := w.Daemon(t, "/", append([]string{w.Minato, "dashboard", "--url"}, flags...)...)
	poll.OK(t, func() error {
		if !strings.HasSuffix(d.Output(), "/\n") {
			return fmt.Errorf("no address: %q", d.Output())
		}
		return nil
	})
	url = strings.TrimSpace(d.Output())
	p = page{w.Browse(t, url, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"), t}
	p.awaitVerdict()
	return p, url
}

func TestTheMapShowsTheRealConnectionsOfPods(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"busybox"}})
	objects := onlyAPIReachesDB + service("api", 80) + service("db", 80) + service("pay", 8080) +
		app("web", "api", "db") + app("api", "db", "pay") + app("db") + app("pay")
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+objects+"END"); r.Err != nil {
		t.Fatal(r.Output())
	}
	w.Kubectl(t, "wait", "--for=condition=Available", "--timeout=2m", "deployment", "--all")
	p, _ := browse(t, w, "--name", w.Name, "--state-dir", w.StateDir)
	p.watches("connections to Services")
	for _, c := range []struct{ edge, outcome, verdict, text string }{
		{"Deployment default/web>Service default/api", "passes", "delivered", "pod default/api-"},
		{"Deployment default/web>Service default/db", "fails", "dropped", "only-api"},
		{"Service default/api>Service default/pay", "fails", "refused", "8080"},
	} {
		p.Until(t, fmt.Sprintf(`!!document.querySelector('[data-key="edge/%s"][data-outcome=%s]')`, c.edge, c.outcome))
		p.press("edge/" + c.edge)
		p.is("#verdict", c.verdict)
		p.has("#answer", c.text)
	}
	p.tidy()
}
