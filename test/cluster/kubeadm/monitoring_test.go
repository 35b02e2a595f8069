//go:build linux

package kubeadm

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/test/kit/deb"
	"minato/test/kit/recipe"
)

// expectDashboard reads the agents with a real Prometheus, and checks that the dashboard's queries have results.
func (c *Cluster) expectDashboard(t *testing.T) {
	t.Helper()
	pods := "  static_configs:\n"
	for _, n := range c.Nodes {
		pods += fmt.Sprintf("  - {targets: [unused], labels: {__meta_kubernetes_pod_label_app_kubernetes_io_name: minato-agent, "+
			"__meta_kubernetes_pod_ip: %s, __meta_kubernetes_pod_node_name: %s}}\n", n.Addr, n.Name)
	}
	defer c.startPrometheus(t, c.Outside, "", pods)()

	node := c.Nodes[0] // some metrics begin with the first question or refused connection
	q := questions(node)
	q.From.DNS = node.Addr + ":10053"
	for name := range q.Names {
		if err := q.Ask(name); err != nil {
			t.Error(err)
		}
	}
	c.Kubectl(t, "create", "service", "clusterip", "empty", "--clusterip=10.96.0.99", "--tcp=80")
	node.Eventually(t, "sh", "-c", "curl -sS -m 2 10.96.0.99; test $? = 7") // which means: connection refused

	text, err := os.ReadFile("../../../deploy/monitoring/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	variables := strings.NewReplacer("$node", ".*", "$__rate_interval", "1m")
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			if strings.Contains(target.Expr, "minato_gateway_") || strings.Contains(target.Expr, "_by_cause_") {
				continue // this cluster has no Gateway and no failing request; test/e2e/walkthrough asks these queries
			}
			t.Log(panel.Title)
			c.Outside.Eventually(t, "sh", "-c",
				`curl -sS --data-urlencode "query=$1" 127.0.0.1:9090/api/v1/query | tee /dev/stderr | grep -q '"value":'`,
				"sh", variables.Replace(target.Expr))
		}
	}
}

// startPrometheus runs the job of deploy/monitoring, with more settings. Debian's Prometheus cannot ask Kubernetes for
// pods, so the section pods has what Kubernetes would answer.
func (c *Cluster) startPrometheus(t *testing.T, on *Machine, settings, pods string) (stop func()) {
	t.Helper()
	config := readFile(t, "../../../deploy/monitoring/prometheus.yaml")
	before, discovery, _ := strings.Cut(config, "  kubernetes_sd_configs:\n")
	_, after, found := strings.Cut(discovery, "  relabel_configs:\n")
	if !found {
		t.Fatalf("prometheus.yaml has other sections:\n%s", config)
	}
	file := c.write(t, "prometheus.yaml",
		"global: {scrape_interval: 1s, evaluation_interval: 1s}\n"+settings+before+pods+"  relabel_configs:\n"+after)
	return on.Start(t, c.unpack(t, "prometheus")+"/usr/bin/prometheus", "--config.file="+file,
		"--storage.tsdb.path=/var/lib/prometheus", "--web.listen-address=127.0.0.1:9090")
}

// unpack returns a folder with the files of a Debian package.
func (c *Cluster) unpack(t *testing.T, name string) string {
	t.Helper()
	cache, err := recipe.Cache()
	if err != nil {
		t.Fatal(err)
	}
	archive, err := deb.Load(t.Context(), []string{name})
	if err != nil {
		t.Fatal(err)
	}
	debs := filepath.Join(cache, "debs")
	if err := deb.Download(t.Context(), debs, []deb.Package{archive[name]}); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(c.dir, name)
	c.Outside.Run(t, "dpkg-deb", "--extract", filepath.Join(debs, archive[name].File()), dir)
	return dir
}
