//go:build linux

package nginx

import (
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"minato/internal/model"
	"minato/test/kit/poll"
	"minato/test/kit/promises"
)

func (s *side) metricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(s.proxy)
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
}

func (s *side) scrape(t *testing.T) string {
	t.Helper()
	page := httptest.NewRecorder()
	if s.metricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil)); page.Code != http.StatusOK {
		t.Fatal(page.Body)
	}
	return page.Body.String()
}

// awaitIdle waits until minato has logged and counted all requests.
func (s *side) awaitIdle(t *testing.T) {
	t.Helper()
	poll.Until(t, "all requests have ended", func() bool {
		return strings.Contains(s.scrape(t), "\nminato_ingress_active_requests 0\n")
	})
}

var controllerLabels = regexp.MustCompile(`controller_(class|namespace|pod)="[^"]*",?`)

// series returns the samples with the names of ingress-nginx, without that prefix and the labels of the controller.
func (s *side) series(t *testing.T) (text string) {
	t.Helper()
	s.awaitIdle(t)
	for line := range strings.Lines(s.scrape(t)) {
		if rest, is := strings.CutPrefix(line, "nginx_ingress_controller_"); is {
			text += "\n" + controllerLabels.ReplaceAllString(rest, "")
		}
	}
	return text
}

func TestMetricsOfIngressNginx(t *testing.T) {
	const app = `host="app.test",ingress="app",method="GET",namespace="default",path="/",service="web",status=`
	leaf := must(x509.ParseCertificate(serverKeys().pair().Certificate[0]))
	for name, c := range map[string]struct {
		flags      string
		has, lacks []string
	}{
		"not asked for": {lacks: []string{"{"}},
		"by default": {flags: "--enable-metrics", has: []string{
			`requests{canary="",` + app + `"200"} 2`, `requests{canary="",` + app + `"404"} 1`,
			`requests{canary="",` + strings.Replace(app, "GET", "other", 1) + `"200"} 1`,
			`request_duration_seconds_bucket{canary="",` + app + `"200",le="0.005"}`,
			`connect_duration_seconds_count{canary="",` + app + `"200"} 2`,
			`header_duration_seconds_count{canary="",` + app + `"200"} 2`,
			`response_duration_seconds_count{canary="",` + app + `"200"} 2`,
			`request_size_bucket{canary="",` + app + `"200",le="30"} 0`,
			`request_size_bucket{canary="",` + app + `"200",le="40"} 2`,
			`response_size_bucket{canary="",` + app + `"200",le="100"} 0`,
			`bytes_sent_bucket{canary="",` + app + `"200",le="1000"} 2`,
			"nginx_process_requests_total{} 6", "config_last_reload_successful{} 1", "success{} 1",
			`orphan_ingress{ingress="lonely",namespace="default",type="no-endpoint"} 1`,
			`orphan_ingress{ingress="app",namespace="default",type="no-endpoint"} 0`,
			fmt.Sprintf(`ssl_expire_time_seconds{class="k8s.io/ingress-nginx",host="app.test",identifier="-%s",`+
				`namespace="default",secret_name="tls"} %g`, leaf.SerialNumber, float64(leaf.NotAfter.Unix())),
			`issuer_common_name="test CA",issuer_organization="",namespace="default",public_key_algorithm="ECDSA"`,
		}, lacks: []string{"unknown.test", `host="_"`, `response_duration_seconds_count{canary="",host="other.test"`}},
		"no hosts": {flags: "--enable-metrics --metrics-per-host=false --report-status-classes", has: []string{
			`requests{canary="",ingress="app",method="GET",namespace="default",path="/",service="web",status="2xx"} 2`,
			`requests{canary="",ingress="",method="GET",namespace="",path="",service="",status="4xx"} 1`}},
		"undefined hosts": {flags: "--enable-metrics --metrics-per-undefined-host", has: []string{`host="unknown.test"`}},
		"buckets": {flags: "--enable-metrics --time-buckets=600 --length-buckets=7 --size-buckets=9",
			has: []string{`"200",le="600"} 2`, `"200",le="7"} 0`, `"200",le="9"} 0`}, lacks: []string{`le="10"`}},
		"exclusions": {flags: "--enable-metrics --exclude-socket-metrics=bytes_sent,nginx_ingress_controller_requests",
			has: []string{"response_size_sum"}, lacks: []string{"bytes_sent", "\nrequests{"}},
		"the controller's settings": {
			flags: "--enable-metrics --controller-class=example.com/inner --default-ssl-certificate=default/tls",
			has:   []string{`ssl_expire_time_seconds{class="example.com/inner",host="_",`}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := installation{flags: strings.Fields(c.flags), tls: true, annotations: map[string]string{},
				manifests: ingress("lonely", nil, "other.test Prefix / "+emptyService)}
			minato := startMinato(t, in, in.cluster(t))
			for _, r := range []request{{url: "https://app.test/"}, {url: "https://app.test/a"},
				{url: "https://app.test/", answers: answers{"web": {status: 404}}}, {url: "https://app.test/", method: "DANCE"},
				{url: "http://unknown.test/"}, {url: "http://other.test/"}} {
				minato.send(t, r)
			}
			series := minato.series(t)
			for _, want := range c.has {
				if !strings.Contains(series, want) {
					t.Errorf("no series has %s", want)
				}
			}
			for _, unwanted := range c.lacks {
				if strings.Contains(series, unwanted) {
					t.Errorf("a series has %s", unwanted)
				}
			}
		})
	}
}

func TestPromisesOfMetrics(t *testing.T) {
	t.Parallel()
	c := installation{flags: []string{"--enable-metrics"}, tls: true, annotations: map[string]string{}}
	minato := startMinato(t, c, c.cluster(t))
	minato.send(t, request{url: "https://app.test/"})
	minato.awaitIdle(t)
	today := promises.Set{}
	today.AddMetrics("", minato.scrape(t))
	promises.Keep(t, "metrics-take-over", today)
}

func TestSeriesGoWithTheirIngress(t *testing.T) {
	t.Parallel()
	c := installation{flags: []string{"--enable-metrics"}, tls: true, annotations: map[string]string{},
		manifests: ingress("stays", nil, "other.test Prefix / web")}
	minato := startMinato(t, c, c.cluster(t))
	minato.send(t, request{url: "https://app.test/"})
	minato.send(t, request{url: "http://other.test/"})
	if series := minato.series(t); !strings.Contains(series, `host="app.test",ingress="app"`) {
		t.Fatalf("the Ingress has no series:%s", series)
	}
	app := model.IngressName{Namespace: "default", Name: "app"}
	next := minato.snapshot.Edit(func(e *model.Editor) { e.DeleteIngress(app) })
	check(t, minato.proxy.Publish(t.Context(), next, func(model.ServiceName) bool { return false }))
	if series := minato.series(t); strings.Contains(series, `"app`) || !strings.Contains(series, "success{} 2") ||
		!strings.Contains(series, `host="other.test",ingress="stays"`) {
		t.Errorf("after the deletion:%s", series)
	}
}

func TestTwoClassesHaveTheirOwnSeries(t *testing.T) {
	t.Parallel()
	c := installation{policy: model.IngressPolicy{TakeOverClass: "nginx,inner"},
		flags: []string{"--enable-metrics", "inner:--metrics-per-host=false"}}
	page := startMinato(t, c, c.cluster(t)).scrape(t)
	for _, class := range []string{"k8s.io/ingress-nginx", "k8s.io/ingress-nginx/inner"} {
		if !strings.Contains(page, `nginx_ingress_controller_config_hash{controller_class="`+class+`"`) {
			t.Errorf("there is no series for %s:\n%s", class, page)
		}
	}
}

func TestOpenConnectionsAreCounted(t *testing.T) {
	t.Parallel()
	c := installation{flags: []string{"--enable-metrics"}}
	minato := startMinato(t, c, c.cluster(t))
	counts := func(open, accepted int) func() bool {
		return func() bool {
			series := minato.series(t)
			return strings.Contains(series, fmt.Sprintf(`connections{state="active"} %d`, open)) &&
				strings.Contains(series, fmt.Sprintf(`connections_total{state="accepted"} %d`, accepted))
		}
	}
	silent, err := minato.ns.DialContext(t.Context(), "tcp4", proxyAddr+":80")
	check(t, err)
	minato.send(t, request{url: "http://app.test/"})
	minato.send(t, request{url: "https://app.test/", http2: true})
	poll.Until(t, "one of three connections is open", counts(1, 3))
	silent.Close()
	poll.Until(t, "no connection is open", counts(0, 3))
}
