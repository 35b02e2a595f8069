//go:build linux

package agent_test

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// forbid returns a function that makes the API refuse some verbs of one resource. Open watches go on.
func (w *world) forbid() (forbid func(resource, verbs string)) {
	var rule atomic.Pointer[[2]string]
	rule.Store(new([2]string))
	w.replaceAPI(func(out http.ResponseWriter, r *http.Request) {
		verb := "list"
		if r.URL.Query().Has("watch") {
			verb = "watch"
		}
		if f := rule.Load(); strings.HasSuffix(r.URL.Path, "/"+f[0]) && strings.Contains(f[1], verb) {
			out.WriteHeader(http.StatusForbidden)
			return
		}
		w.api.ServeHTTP(out, r)
	})
	return func(resource, verbs string) { rule.Store(&[2]string{resource, verbs}) }
}

// started runs the startup probe.
func (w *world) started() error {
	at := agenttest.Binary(w.t)
	return exec.Command(at, "--state-dir", w.state, "--started").Run()
}

func (w *world) healthServer() string {
	return netnstest.Run(w.t, w.node, "ss", "-Hltnp", "sport = :10256")
}

func TestAnAgentWithoutACompleteStateReplacesNoOther(t *testing.T) {
	for _, c := range []struct{ name, resource, verbs, arg, why string }{
		{"no EndpointSlices", "endpointslices", "list watch", "--components=proxy", "may not list endpointslices"},
		{"no changes", "services", "watch", "--components=proxy", "may not watch services"},
		{"no Ingresses", "ingresses", "list watch", "--components=proxy,ingress", "may not list ingresses"},
		{"no Node", "", "", "--node-name=other", "has no Node other"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			forbid := w.forbid()
			w.endpoints(one)
			w.start()
			w.eventually(one)
			w.awaitHealthAndMetrics()
			good := w.healthServer()
			forbid(c.resource, c.verbs)
			w.run("--node-name=node1", c.arg).AwaitLog("does not replace the running one.*" + c.why)
			w.endpoints(two)
			w.eventually(two)
			if now := w.healthServer(); now != good {
				t.Errorf("health checks were answered by %s, and now by %s", good, now)
			}
		})
	}
}

func TestAnAgentPassesItsProbesOnlyWithACompleteState(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	forbid := w.forbid()
	forbid("endpointslices", "list watch")
	w.endpoints(one)
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"--node-name=node1", "--components=proxy", "--heartbeat-key-file", key}
	w.run(args...).AwaitLog("not ready.*may not list endpointslices")
	w.awaitPorts(map[string]bool{":10256": true, heartbeatPort: false})
	if got := w.get(nodeAddr + ":10256/readyz"); !strings.Contains(got, "may not list endpointslices") {
		t.Errorf("/readyz: %s", got)
	}
	if w.started() == nil {
		t.Error("--started succeeds")
	}

	forbid("", "")
	w.run(args...) // the update that corrects the mistake
	w.eventually(one)
	poll.OK(t, func() error {
		if got := w.get(nodeAddr + ":10256/readyz"); got != "ok" {
			return fmt.Errorf("/readyz: %s", got)
		}
		return w.started()
	})
	w.awaitPorts(map[string]bool{heartbeatPort: true})
}
