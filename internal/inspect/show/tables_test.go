package show_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/layout"
	"minato/test/kit/filesource"
)

var terminal = layout.Layout{Width: 100}

func printView(t *testing.T, w show.World, view string, only model.ServiceName, l layout.Layout) (text, rows string) {
	t.Helper()
	v, err := show.NewView(view, w, only)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := v.Print(&out, l); err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(v.Rows)
	if err != nil {
		t.Fatal(err)
	}
	return out.String(), string(encoded)
}

func TestATerminalGetsTables(t *testing.T) {
	for view, want := range map[string]string{
		"services": `
SERVICE       TYPE           CLUSTER-IP   EXTERNAL-IP    PORT(S)   READY
default/web   LoadBalancer   10.96.0.10   172.30.0.210   80/TCP    1/1
`,
		"frontends": `
SERVICE       TYPE           ADDRESS               ACTION    ENDPOINTS
default/web   ClusterIP      10.96.0.10:80/TCP     forward   1
default/web   LoadBalancer   172.30.0.210:80/TCP   forward   1
`,
		"routes": `
INGRESS       HOST              PATH         SERVICE
default/web   web.example.com   / (prefix)   default/web:80
`,
		"dns": `
NAME                                        TYPE   TTL   DATA
`,
	} {
		got, _ := printView(t, world(t), view, name("web"), terminal)
		if !strings.HasPrefix("\n"+got, want) {
			t.Errorf("%s: got\n%swant%s", view, got, want)
		}

		piped, _ := printView(t, world(t), view, name("web"), layout.Layout{})
		if wide, _ := printView(t, world(t), view, name("web"), layout.Layout{Width: 1000}); piped != wide {
			t.Errorf("%s: a pipe gets\n%sand a wide terminal\n%s", view, piped, wide)
		}

		verbose, _ := printView(t, world(t), view, name("web"), layout.Layout{Width: 100, Verbose: true})
		pipedVerbose, _ := printView(t, world(t), view, name("web"), layout.Layout{Verbose: true})
		if verbose == got || verbose != pipedVerbose {
			t.Errorf("%s: -v gets\n%sand in a pipe\n%s", view, verbose, pipedVerbose)
		}
	}
}

func TestTheTableOfRoutesKeepsTheProblems(t *testing.T) {
	var objects filesource.Objects
	if err := objects.Parse("objects", []byte(gatewayObjects)); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	s := b.Current().ForNode(&model.Node{Name: "node1"})

	got, _ := printView(t, show.World{Snapshot: s, RoutePlan: route.New(s)}, "routes", model.ServiceName{}, terminal)
	const want = `
GATEWAY        LISTENER   HOST           MATCH                         SERVICE
default/edge   http       shop.example   prefix /old with method=GET   redirect 302
  HTTPRoute default/shop; on listener http: let in only the requests that default/web:80 allows with
  the header X-User; redirect (302), changing the scheme to https
default/edge   http       shop.example   prefix /                      75% default/web:80, 25%
                                                                       default/lost:80
  HTTPRoute default/shop; on listener http: let in only the requests that default/web:80 allows with
  the header X-User
default/edge   odd        *              <none>                        <none>
  protocol SMTP is not supported; choose HTTP, HTTPS, TLS, TCP or UDP

problem  HTTPRoute default/shop at Gateway default/edge: ResolvedRefs=False (BackendNotFound): there
         is no Service default/lost
`
	if diff := cmp.Diff(want, "\n"+got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestAServiceThatTheNodeAnswersIsNotRejected(t *testing.T) {
	w := world(t)
	dns := service("kube-dns", "10.96.0.53", "10.244.1.9")
	dns.Slices = nil
	w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetService(dns) })
	if text, _ := printView(t, w, "frontends", dns.Name, terminal); !strings.Contains(text, "reject") {
		t.Errorf("an ordinary Service without endpoints is not rejected:\n%s", text)
	}

	w.NodeLocalServices = map[model.ServiceName]bool{dns.Name: true}
	for _, l := range []layout.Layout{{Verbose: true}, terminal} {
		text, rows := printView(t, w, "frontends", dns.Name, l)
		if strings.Contains(text+rows, "reject") || !strings.Contains(text, " local ") {
			t.Errorf("%+v:\n%s%s", l, text, rows)
		}
	}
	if text, _ := printView(t, w, "services", dns.Name, terminal); !strings.Contains(text, "serves it on each node") {
		t.Errorf("services:\n%s", text)
	}
}

func TestEveryViewCanBeLimitedToANamespace(t *testing.T) {
	w := world(t)
	w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetLoadBalancing(&model.LoadBalancing{}) })
	for namespace, want := range map[string]bool{"default": true, "fault": false} {
		var q controlsocket.Query
		q.SelectNamespace(namespace)
		only, err := show.ResolveFilter(w.Snapshot, q)
		if err != nil {
			t.Fatal(err)
		}

		for _, view := range show.Views {
			for _, l := range []layout.Layout{{Verbose: true}, terminal} {
				text, rows := printView(t, w, view, only, l)
				for _, output := range []string{text, rows} {
					if strings.Contains(output, "web") != want || strings.Contains(output, "other") != want {
						t.Errorf("%s -n %s:\n%s", view, namespace, output)
					}
				}
			}
		}
	}
}

func TestAddressesSayWhereThePoolsComeFrom(t *testing.T) {
	for want, l := range map[string]*model.LoadBalancing{
		"no address pool is configured;":      {ConfigLocation: "nothing"},
		"addresses come from ConfigMap a/b\n": {ConfigLocation: "ConfigMap a/b", Pools: []model.Pool{{Name: "lan"}}},
	} {
		w := world(t)
		w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetLoadBalancing(l) })
		if text, _ := printView(t, w, "addresses", model.ServiceName{}, terminal); !strings.HasPrefix(text, want) {
			t.Errorf("want %q:\n%s", want, text)
		}
	}
}
