package podcontrol

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"minato/internal/source/kube"
)

func TestRejectedCredentialsAreAFaultOfAPodThatStaysReady(t *testing.T) {
	var status atomic.Int64
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(int(status.Load()))
	}))
	defer api.Close()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	if err := os.WriteFile(kubeconfig, fmt.Appendf(nil, "clusters: [{name: a, cluster: {server: %q}}]\n"+
		"contexts: [{name: a, context: {cluster: a}}]\ncurrent-context: a", api.URL), 0o600); err != nil {
		t.Fatal(err)
	}
	var servers kube.APIServers
	client, err := servers.NewClient(kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	p := Process{APIErrors: &servers.Errors}
	for _, step := range []struct {
		status           int64
		faults, warnings int
	}{{http.StatusUnauthorized, 1, 0}, {http.StatusForbidden, 0, 1}, {http.StatusOK, 0, 0}} {
		status.Store(step.status)
		client.CoreV1().RESTClient().Get().Resource("services").Do(t.Context())
		r := p.buildReport()
		if f := r.Faults(); len(f) != step.faults || len(r.Warnings) != step.warnings ||
			len(f) > 0 && f[0].Part == notReadyProblemName {
			t.Errorf("after status %d: got the faults %v and the warnings %v", step.status, f, r.Warnings)
		}
	}
}
