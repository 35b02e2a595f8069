//go:build linux

package compare

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"strconv"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	traffic "minato/test/kit/load"
)

var (
	editRoutes = flag.Int("edit-routes", 100, "number of routes in TestGateway's case edit")
	editRate   = flag.Int("edit-rate", 2000, "requests a second in that case")
	editTime   = flag.Duration("edit-time", 12*time.Second, "how long that case edits a route")
)

const (
	editClients = 32
	editPause   = 20 * time.Millisecond // leaves CPU time for the requests
)

// version is a state of the edited route. Every version serves /edit, and differs from the one before it in one thing:
// by turns in the backend, the filter and the match.
type version int

const kindsOfEdits = 3

func (v version) service() int   { return int(v+2) / kindsOfEdits % 2 }
func (v version) header() string { return strconv.Itoa(int(v+1) / kindsOfEdits) }
func (v version) exact() bool    { return v/kindsOfEdits%2 == 1 }

func (v version) rule() gatewayv1.HTTPRouteRule {
	match := gatewayv1.PathMatchPathPrefix
	if v.exact() {
		match = gatewayv1.PathMatchExact
	}
	return gatewayv1.HTTPRouteRule{BackendRefs: backendRefs(v.service()),
		Matches: []gatewayv1.HTTPRouteMatch{{Path: &gatewayv1.HTTPPathMatch{Type: &match, Value: new("/edit")}}},
		Filters: []gatewayv1.HTTPRouteFilter{{Type: gatewayv1.HTTPRouteFilterRequestHeaderModifier,
			RequestHeaderModifier: &gatewayv1.HTTPHeaderFilter{
				Set: []gatewayv1.HTTPHeader{{Name: "X-Edit", Value: v.header()}}}}}}
}

// check returns nil if the proxy serves this version.
func (v version) check(client *routeClient) error {
	got, err := client.get(host(0), "edit")
	if err != nil {
		return err
	}
	if want := fmt.Sprint(backendPorts[v.service()], " ", v.header()); got != want {
		return fmt.Errorf("the answer is %q, not %q", got, want)
	}
	_, err = client.get(host(0), "edit/below")
	switch {
	case !v.exact():
		return err
	case errors.Is(err, statusError(http.StatusNotFound)):
		return nil
	}
	return cmp.Or(err, errors.New("the path is still a prefix"))
}

func compareEdits(t *testing.T, proxies []gatewayProxy) {
	var rows string
	for _, p := range proxies {
		t.Run(p.name, func(t *testing.T) { rows += measureEdits(t, p) })
	}
	printHeader("routes", "proxy", "edits", "requests", "a second", "failed", "p99")
	fmt.Print(rows)
}

func measureEdits(t *testing.T, p gatewayProxy) (row string) {
	g := newCluster(t).addGateway(t, p, false)
	g.restartWith(t, max(*editRoutes, 1))
	checker := g.newClient(t)
	g.edit(t, 0, checker)
	var clients [editClients]*routeClient
	for i := range clients {
		clients[i] = g.newClient(t)
	}
	ctx, stop := context.WithCancel(t.Context())
	requests := traffic.Repeat(ctx, *editRate, len(clients), p.name, func(i int) (string, error) {
		return clients[i].get(host(0), "edit")
	})
	defer requests.Wait()
	defer stop()
	var v version
	for start := time.Now(); v < kindsOfEdits || time.Since(start) < *editTime; time.Sleep(editPause) {
		v++
		g.edit(t, v, checker)
	}
	stop()
	requests.Wait()
	if len(requests.Failed()) > 0 {
		t.Log(requests)
	}
	return fmt.Sprintf("| %d | %s | %d | %d | %.0f | %d | %s | load %s |\n", g.routes, p.name, v, requests.Connections(),
		requests.Rate(), len(requests.Failed()), short(requests.Quantile(0.99)), load())
}

// edit changes route 0, and waits until the change works.
func (g *gateway) edit(t *testing.T, v version, checker *routeClient) {
	patch, err := json.Marshal(map[string]gatewayv1.HTTPRouteSpec{"spec": {Rules: []gatewayv1.HTTPRouteRule{v.rule()}}})
	if err == nil {
		_, err = g.client.Patch(t.Context(), g.route(0).Name, types.MergePatchType, patch, metav1.PatchOptions{})
	}
	if err != nil {
		t.Fatalf("edit the route: %v", err)
	}
	g.proxy.await(t, fmt.Sprint("wait for edit ", v), func() error { return v.check(checker) })
}
