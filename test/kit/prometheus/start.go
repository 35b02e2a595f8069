//go:build linux

package prometheus

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// Server is a running Prometheus.
type Server struct {
	client http.Client
}

// Start runs Prometheus with a configuration in a network namespace, until the test ends.
func Start(t *testing.T, ns netns.NS, config string) *Server {
	t.Helper()
	file, err := Download(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir() // installed, the package would start a server
	netnstest.Run(t, ns, "dpkg-deb", "--extract", file, dir)
	if err := os.WriteFile(filepath.Join(dir, "config.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(filepath.Join(dir, "usr/bin/prometheus"), "--config.file=config.yaml", "--storage.tsdb.path=data",
		"--web.listen-address=127.0.0.1:9090")
	cmd.Dir = dir
	if err := netnstest.Start(ns, cmd); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return &Server{client: http.Client{Transport: &http.Transport{DialContext: ns.DialContext, DisableKeepAlives: true}}}
}

// Query returns the values of an instant query, except NaN. It returns none while Prometheus is not ready.
func (s *Server) Query(t *testing.T, query string) (values []string) {
	t.Helper()
	response, err := s.client.PostForm("http://127.0.0.1:9090/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusServiceUnavailable {
		return nil
	}

	var answer struct {
		Error string
		Data  struct {
			Result []struct{ Value [2]json.RawMessage }
		}
	}
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || answer.Error != "" {
		t.Fatalf("query %s: %v %s", query, err, answer.Error)
	}
	for _, r := range answer.Data.Result {
		if value := string(r.Value[1]); value != `"NaN"` {
			values = append(values, value)
		}
	}
	return values
}
