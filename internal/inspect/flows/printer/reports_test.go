//go:build linux

package printer

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/layout"
)

func objectName(text string) model.ObjectName {
	namespace, name, _ := strings.Cut(text, "/")
	return model.ObjectName{Namespace: namespace, Name: name}
}

func requests(kind, route, service string, cause model.ResponseCause, count uint64) observed.Requests {
	r := observed.Requests{
		Route:   model.ObjectRef{Kind: kind, ObjectName: objectName(route)},
		Service: objectName(service),
		Cause:   cause,
		Tally:   observed.Tally{Count: count, FirstAge: time.Hour, LastAge: 90 * time.Second},
	}
	if service != "" {
		r.Port = 80
	}
	return r
}

// printReports prints one connection, and the reports of two proxies and a DNS server.
func printReports(t *testing.T, q controlsocket.Query, only string) string {
	t.Helper()
	cart := netip.MustParseAddr("10.244.1.9")
	recent := requests("Ingress", "shop/site", "shop/web", model.CauseRefused, 1)
	recent.LastAge = time.Second
	reports := observed.Reports{
		Reports: []observed.Report{
			{Reporter: "minato/ingress-1", Node: "node1", Requests: []observed.Requests{
				requests("Ingress", "shop/site", "shop/web", "", 100),
				requests("Ingress", "shop/site", "shop/web", model.CauseRefused, 2),
				requests("Ingress", "shop/site", "", model.CauseDenied, 7),
				requests("HTTPRoute", "blog/posts", "blog/api", model.CauseNoEndpoint, 4),
				requests("", "", "", model.CauseNoRoute, 900),
			}},
			{Reporter: "minato/ingress-2", Node: "node2", Requests: []observed.Requests{recent}, IsIncomplete: true},
			{Reporter: "minato/dns-1", Node: "node1", FailedNames: []observed.FailedName{{
				Client: cart, Service: objectName("shop/wbe"), Similar: objectName("shop/web"), Tally: observed.Tally{Count: 6},
			}}},
		},
		Unwatched: []string{"pod minato/dns-2: no answer within 15s"},
	}

	var out strings.Builder
	w := NewWriter(&out, q.Output, false, TerminalOf(q))
	err := w.WriteFlow(flows.Flow{Protocol: "tcp", ClientWorkload: "shop/cart", Service: "shop/redis",
		Frontend: netip.MustParseAddrPort("10.96.0.9:6379")})
	if err == nil && w.WantsReports() {
		err = w.WriteReports(reports, objectName(only), map[netip.Addr]string{cart: "shop/cart"})
	}
	if err == nil {
		err = w.End("")
	}
	if err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func terminal(width int) controlsocket.Query {
	return controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: width}
}

func TestTheSummaryHasRequestsAndNamesWithFailuresFirst(t *testing.T) {
	const want = `
CLIENT                   SERVICE           OUTCOME        COUNT
blog/posts (HTTPRoute)   blog/api:80       no endpoint    4 requests
  last seen 1m30s ago; the Service has no ready endpoint; check the Service's
  selector and the readiness of its pods
shop/cart                shop/wbe          unknown name   6 lookups
  there is no Service shop/wbe; did you mean shop/web?
shop/site (Ingress)      shop/web:80       refused        3 requests
  the backend refuses connections; check that the pods listen at the Service's
  targetPort
-                        -                 no route       900 requests
  no rule matches the host and path
shop/site (Ingress)      -                 denied         7 requests
  access control rejects the client
shop/cart                shop/redis:6379   ok             1
shop/site (Ingress)      shop/web:80       ok             100 requests

-v lists single connections. Refused connections are not listed; look for their
  cause with ` + "`minato explain --all -A`" + `.
not watched: pod minato/dns-2: no answer within 15s
not watched: minato/ingress-2: some requests or names were left out to stay
             within a limit
`
	if diff := cmp.Diff(want, "\n"+printReports(t, terminal(80), "")); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}

	for width := 40; width <= 160; width++ {
		for line := range strings.SplitSeq(printReports(t, terminal(width), ""), "\n") {
			if layout.Width(line) > width {
				t.Errorf("%q is wider than %d", line, width)
			}
		}
	}
}

func TestANamespaceOrAServiceLimitsRequestsAndNames(t *testing.T) {
	for _, q := range []controlsocket.Query{terminal(200), {Output: controlsocket.OutputJSON, L7: true}} {
		got := printReports(t, q, "shop/web")
		if !strings.Contains(got, "refused") || !strings.Contains(got, "shop/wbe") || strings.Contains(got, "blog") ||
			strings.Contains(got, "denied") {
			t.Errorf("shop/web:\n%s", got)
		}

		q.Namespace = "blog"
		got = printReports(t, q, "")
		if !strings.Contains(got, "blog/api") || strings.Contains(got, "shop/w") || strings.Contains(got, "no rule") {
			t.Errorf("-n blog:\n%s", got)
		}
	}
}

func TestListsOfConnectionsGetRequestsAndNamesOnlyWithTheFlag(t *testing.T) {
	verbose := terminal(80)
	verbose.Verbose = true
	for _, c := range []struct {
		query controlsocket.Query
		want  []string
	}{
		{controlsocket.Query{Output: controlsocket.OutputText, Verbose: true},
			[]string{"\nCLIENT ", "3 requests", "\nnot watched: pod minato/dns-2"}},
		{verbose, []string{"\nCLIENT ", "6 lookups"}},
		{controlsocket.Query{Output: controlsocket.OutputYAML}, []string{`- {"event":"requests"`}},
		{controlsocket.Query{Output: controlsocket.OutputJSON}, []string{
			`{"event":"requests","node":"node1","reporter":"minato/ingress-1","routeKind":"Ingress","route":"shop/site",` +
				`"port":80,"service":"shop/web","failure":false,"count":100,"firstSecondsAgo":3600,"lastSecondsAgo":90}`,
			`"route":"shop/site","cause":"denied","failure":false,`,
			`"cause":"no_endpoint","service":"blog/api","failure":true,`,
			`{"event":"failedName","node":"node1","reporter":"minato/dns-1","clientIP":"10.244.1.9",` +
				`"clientWorkload":"shop/cart","similar":"shop/web","service":"shop/wbe","failure":true,"count":6,`,
			`{"event":"unwatched","reason":"pod minato/dns-2: no answer within 15s"}`,
		}},
	} {
		without := printReports(t, c.query, "")
		if strings.Contains(without, "request") || strings.Contains(without, "watched") {
			t.Errorf("%+v:\n%s", c.query, without)
		}

		c.query.L7 = true
		added, isAppended := strings.CutPrefix(printReports(t, c.query, ""), without)
		for _, want := range c.want {
			if !isAppended || !strings.Contains(added, want) {
				t.Errorf("%+v: want %s after the connections:\n%s", c.query, want, added)
			}
		}
	}
}
