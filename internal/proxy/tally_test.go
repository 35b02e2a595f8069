package proxy

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// expectTallies compares the recent requests with lines of the form "KIND ROUTE SERVICE:PORT CAUSE COUNT".
func expectTallies(t *testing.T, s *Server, want ...string) {
	t.Helper()
	poll.Until(t, "the requests to end", func() bool { return s.chain.Metrics.ActiveRequests() == 0 })

	var got []string
	requests, _ := s.RecentRequests()
	for _, r := range requests {
		got = append(got, fmt.Sprintf("%s %s %s:%d %s %d", r.Route.Kind, r.Route.Name, r.Service.Name, r.Port, r.Cause,
			r.Count))
	}

	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("tallies (-want +got):\n%s", diff)
	}
}

func TestARouteTalliesEachOfItsBackends(t *testing.T) {
	s := startRoutes(t, "{matches: [{path: {value: /empty}}], "+refs("empty")+"},"+to("a"),
		serviceAt("empty"), serviceAt("a", saying(t, "a")))
	for _, path := range []string{"/", "/secret?token=1", "/empty"} {
		s.send(http.MethodGet, "http://x"+path)
	}
	expectTallies(t, s.Server, "HTTPRoute r a:80  2", "HTTPRoute r empty:80 no_endpoint 1")
}

func TestATallyNamesTheBackendThatIsResponsible(t *testing.T) {
	notFound := backend(t, http.NotFound)
	s := startSite(t, nil)
	s.apply(ingressClass,
		strings.Replace(serviceAt("named"), "{port: 80}", "{name: http, port: 8080}", 1),
		strings.Replace(ingressOf("by-name", "by-name", "named", 1), "number: 1", "name: http", 1),
		ingressOf("typo", "typo", "missing", 81),
		serviceAt("a", notFound), serviceAt("good", notFound), serviceAt("down", nobody(t)),
		ingressOf("page", "page", "a", 80, "default-backend: good", "custom-http-errors: '404'"),
		ingressOf("no-page", "no-page", "a", 80, "default-backend: down", "custom-http-errors: '404'"))
	poll.Until(t, "listening", s.Listening)

	for _, host := range []string{"by-name", "typo", "page", "no-page", "unknown", "other"} {
		do(t, s.client(false, nil), http.MethodGet, "http://"+host+"/", nil)
	}
	expectTallies(t, s.Server,
		"Ingress by-name named:8080 no_endpoint 1",
		"Ingress typo missing:81 no_endpoint 1",
		"Ingress page a:80  1",
		"Ingress no-page down:80 refused 1",
		"  :0 no_route 2")
}

func TestTalliesGoWithTheirIngress(t *testing.T) {
	w := start(t, nil)
	gone := w.serve("x", saying(t, "x"))
	stays := w.serve("y", saying(t, "y"))
	w.get("http://x/")
	w.get("http://y/")
	poll.Until(t, "the requests to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })

	w.edit(func(e *model.Editor) { e.DeleteIngress(gone.Name) })
	if requests, _ := w.RecentRequests(); len(requests) != 1 || requests[0].Route.ObjectName != stays.Name {
		t.Errorf("got %+v", requests)
	}
}
