package proxy

import (
	"bytes"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/poll"
)

// metrics returns the counters and the numbers of observations, by name and labels.
func metrics(t testing.TB, s prometheus.Collector) map[string]float64 {
	t.Helper()
	r := prometheus.NewRegistry()
	r.MustRegister(s)
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			key := strings.TrimPrefix(f.GetName(), "minato_ingress_")
			for _, l := range m.Label {
				key += " " + l.GetValue()
			}
			found[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}
	return found
}

func TestRequestsAreCountedForEachIngress(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", nobody(t), saying(t, "four"))
	for range 8 { // until the first backend was tried
		do(t, w.client(false, nil), http.MethodPost, "http://x/", strings.NewReader("abc"))
	}
	w.get("http://y/")
	poll.Until(t, "the requests to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	got := metrics(t, w.Server)
	for name, want := range map[string]float64{
		"requests_total i-x default 2xx": 8, "requests_total   4xx": 1, "request_duration_seconds i-x default": 8,
		"received_bytes_total i-x default": 24, "sent_bytes_total i-x default": 32, "active_requests": 0,
		"retries_total i-x default": min(1, got["retries_total i-x default"]), // the dead one is tried once at most
	} {
		if n, ok := got[name]; !ok || n != want {
			t.Errorf("%s is %g, want %g; all are %v", name, n, want, got)
		}
	}
	w.edit(func(e *model.Editor) { e.DeleteIngress(i.Name) })
	for name := range metrics(t, w.Server) {
		if strings.Contains(name, i.Name.Name) {
			t.Errorf("after the end of the Ingress, there is %s", name)
		}
	}
}

func TestResponsesAreCountedByTheirCode(t *testing.T) {
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		code, _ := strconv.Atoi(r.URL.Path[1:])
		w.WriteHeader(code)
	}))
	for _, url := range []string{"x/200", "x/200", "x/204", "x/404", "x/599", "x/600", "x/999", "y/"} {
		w.get("http://" + url)
	}
	poll.Until(t, "the requests to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	got := metrics(t, w.Server)
	maps.DeleteFunc(got, func(name string, _ float64) bool { return !strings.HasPrefix(name, "responses_total") })
	want := map[string]float64{
		"responses_total 200 i-x default": 2, "responses_total 204 i-x default": 1, "responses_total 404 i-x default": 1,
		"responses_total 599 i-x default": 1, "responses_total other i-x default": 2, "responses_total 404  ": 1,
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestTheAccessLogHasALineForEachRequest(t *testing.T) {
	for format, want := range map[route.LogFormat]string{
		route.LogCombined: `127.0.0.1 - me [TIME] "POST /a?b=%22&c HTTP/1.1" 200 4 "-" "say \x22hello\x22"` + "\n",
		route.LogJSON: `{"time":"TIME","client":"127.0.0.1","user":"me","method":"POST","host":"x","uri":"/a?b=%22&c",` +
			`"protocol":"HTTP/1.1","status":200,"received":3,"sent":4,"duration":SECONDS,"userAgent":"say \"hello\"",` +
			`"requestID":"7","ingress":"default/i-x","backend":"BACKEND"}` + "\n",
	} {
		lines := new(bytes.Buffer)
		w := start(t, func(c *Config) { c.AccessLog, c.AccessLogWriter = format, lines })
		at := backend(t, func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			io.WriteString(w, "four")
		})
		w.serve("x", at)
		w.change(w.serve("quiet", at), func(i *model.Ingress) { i.EditPolicy().SkipAccessLog = true })
		w.get("http://quiet/")
		w.raw("POST /a?b=%22&c HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nUser-Agent: say \"hello\"\r\nX-Request-Id: 7\r\n" +
			"Authorization: Basic bWU6c2VjcmV0\r\nConnection: close\r\n\r\nabc")
		poll.Until(t, "the request to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
		got := lines.String()
		if format == route.LogJSON {
			var line struct {
				Time     time.Time
				Duration float64
			}
			if err := json.Unmarshal([]byte(got), &line); err != nil || time.Since(line.Time) > wait || line.Duration <= 0 {
				t.Errorf("%v: %s", err, got)
			}
		}
		for pattern, name := range map[string]string{
			`\[[^]]*\]`: "[TIME]", `"time":"[^"]*"`: `"time":"TIME"`, `"duration":[0-9.e-]+`: `"duration":SECONDS`,
			regexp.QuoteMeta(at): "BACKEND",
		} {
			got = regexp.MustCompile(pattern).ReplaceAllString(got, name)
		}
		if got != want {
			t.Errorf("%s:\n%swant\n%s", format, got, want)
		}
		w.stop()
	}
}
