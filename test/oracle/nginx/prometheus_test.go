//go:build linux

package nginx

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/prometheus"
	"minato/test/kit/testenv"
)

// startPrometheus lets Debian's Prometheus scrape minato as deploy/monitoring/ingress-nginx.yaml does. The result
// returns the values of a query, and none while Prometheus is not ready.
func startPrometheus(t *testing.T, minato *side) (query func(string) []string) {
	t.Helper()
	testenv.RequireMake(t) // it downloads Prometheus
	l, err := minato.ns.Listen(t.Context(), "tcp4", "127.0.0.1:10249")
	check(t, err)
	metrics := &http.Server{Handler: minato.metricsHandler()}
	go metrics.Serve(l) // until it is closed
	t.Cleanup(func() { metrics.Close() })

	server := prometheus.Start(t, minato.ns, `
global: {scrape_interval: 1s}
scrape_configs:
- job_name: ingress-nginx-controller-metrics
  static_configs: [{targets: ["127.0.0.1:10249"], labels: {namespace: kube-system}}]
`)
	return func(text string) []string { return server.Query(t, text) }
}

func TestPrometheusAnswersTheUsualQueries(t *testing.T) {
	t.Parallel()
	c := installation{flags: []string{"--enable-metrics"}, tls: true}
	minato := startMinato(t, c, c.cluster(t))
	query := startPrometheus(t, minato)
	const app = `{controller_class="k8s.io/ingress-nginx",exported_namespace="default",ingress="app",host="app.test"`
	for _, text := range []string{
		`rate(%srequests` + app + `,status="200"}[1m]) > 0`,
		`increase(%srequests` + app + `,status=~"5.."}[1m]) > 0`,
		`histogram_quantile(0.9, sum by (le) (rate(%srequest_duration_seconds_bucket` + app + `}[1m]))) > 0`,
		`rate(%sresponse_duration_seconds_sum` + app + `}[1m]) > 0`,
		`rate(%sresponse_size_sum` + app + `}[1m]) > 0`,
		`3600 < %sssl_expire_time_seconds{host="app.test",secret_name="tls"} - time() < 86400`,
		`%sssl_certificate_info{issuer_common_name="test CA"} == 1`,
		`%sconfig_last_reload_successful == 1`,
		`%snginx_process_resident_memory_bytes > 0`,
	} {
		text = fmt.Sprintf(text, "nginx_ingress_controller_")
		poll.Until(t, "there is a result for "+text, func() bool {
			if len(query(text)) > 0 {
				return true
			}
			minato.send(t, request{url: "https://app.test/"})
			minato.send(t, request{url: "https://app.test/", answers: answers{"web": {status: 500}}})
			time.Sleep(200 * time.Millisecond) // a rate needs two scrapes
			return false
		})
	}
}
