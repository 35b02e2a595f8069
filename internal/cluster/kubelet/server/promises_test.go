//go:build linux

package server

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"minato/test/kit/promises"
)

func TestPromisesOfMetrics(t *testing.T) {
	today, s := promises.Set{}, Server{Pods: measuredPods{}}
	for path, h := range map[string]http.Handler{
		"/metrics": s.metricsHandler(), "/metrics/resource": s.resourceMetricsHandler(),
		"/metrics/cadvisor": s.cadvisorMetricsHandler(),
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		today.AddMetrics(path+" ", w.Body.String())
	}
	promises.Keep(t, "metrics-kubelet", today)
}
