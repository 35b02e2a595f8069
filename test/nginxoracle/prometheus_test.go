//go:build linux

package nginxoracle

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"minato/internal/sys/netns/netnstest"
	"minato/internal/sys/testenv"
)

// startPrometheus lets Debian's Prometheus scrape minato as deploy/monitoring/ingress-nginx.yaml does. The result
// returns the values of a query, and none while Prometheus is not ready.
func startPrometheus(t *testing.T, minato *side) (query func(string) []string) {
	t.Helper()
	testenv.SkipUnlessSelected(t, "ci") // it downloads Prometheus
	file, err := DownloadPrometheus(t.Context())
	check(t, err)
	dir := t.TempDir() // installed, the package would start a server
	netnstest.Run(t, minato.ns, "dpkg-deb", "--extract", file, dir)

	l, err := minato.ns.Listen(t.Context(), "tcp4", "127.0.0.1:10249")
	check(t, err)
	metrics := &http.Server{Handler: minato.metricsHandler()}
	go metrics.Serve(l) // until it is closed
	t.Cleanup(func() { metrics.Close() })

	check(t, os.WriteFile(filepath.Join(dir, "config.yaml"), []byte(`
global: {scrape_interval: 1s}
scrape_configs:
- job_name: ingress-nginx-controller-metrics
  static_configs: [{targets: ["127.0.0.1:10249"], labels: {namespace: kube-system}}]
`), 0o600))
	cmd := exec.Command(filepath.Join(dir, "usr/bin/prometheus"), "--config.file=config.yaml", "--storage.tsdb.path=data",
		"--web.listen-address=127.0.0.1:9090")
	cmd.Dir = dir
	check(t, netnstest.Start(minato.ns, cmd))
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })

	client := http.Client{Transport: &http.Transport{DialContext: minato.ns.DialContext, DisableKeepAlives: true}}
	return func(text string) (values []string) {
		response, err := client.PostForm("http://127.0.0.1:9090/api/v1/query", url.Values{"query": {text}})
		if err != nil {
			return nil
		}
		defer response.Body.Close()
		var answer struct {
			Data struct {
				Result []struct{ Value [2]json.RawMessage }
			}
		}
		if response.StatusCode != http.StatusServiceUnavailable {
			check(t, json.NewDecoder(response.Body).Decode(&answer))
		}
		for _, r := range answer.Data.Result {
			if value := string(r.Value[1]); value != `"NaN"` {
				values = append(values, value)
			}
		}
		return values
	}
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
		await(t, "there is a result for "+text, func() bool {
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
