//go:build linux

package kubeadm

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"

	"minato/internal/inspect/verify"
)

var together = flag.String("together", "", "TestTable uses only one cluster, with all these settings (comma-separated)")

// TestTable runs one table of probes with kube-proxy and CoreDNS, then with minato beside them, then with minato alone,
// and then after a reboot of all nodes. In each setting, the first results are the judge of all later ones.
func TestTable(t *testing.T) {
	if *together == "" {
		for _, s := range settings {
			t.Run(s.name, func(t *testing.T) { testTable(t, s) })
		}
		return
	}
	var chosen []setting
	for name := range strings.SplitSeq(*together, ",") {
		i := slices.IndexFunc(settings, func(s setting) bool { return s.name == name })
		if i < 0 {
			t.Fatalf("settings_test.go has no setting %q", name)
		}
		chosen = append(chosen, settings[i])
	}
	testTable(t, chosen...)
}

// table is a cluster of two nodes with the pods that probe it.
type table struct {
	*Cluster
	config  verify.Config
	session *verify.Session
	judge   verify.Report // the results with kube-proxy and CoreDNS
	pool    string        // the range in which the Ingress gets its address
	blocked bool          // some probes fail with kube-proxy too, and that is right
	more    []func(*testing.T) []verify.Result
	// switching has the arguments of the command that switches to minato.
	switching string
	// byChance selects the probes that are left out, because not even kube-proxy gives the same result twice.
	byChance func(verify.Result) bool
	// documented selects the differences that docs/migrate/kube-proxy.md lists.
	documented func(verify.Difference) bool
}

func testTable(t *testing.T, settings ...setting) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, true
	for _, s := range settings {
		if s.layout != nil {
			s.layout(&layout)
		}
	}
	tb := &table{Cluster: NewWith(t, layout, "nginx:1.12"), pool: layout.LAN,
		switching: "migrate cluster --switch=proxy,dns"}
	each := func(step func(setting) func(*table, *testing.T)) {
		for _, s := range settings {
			if f := step(s); f != nil {
				f(tb, t)
			}
		}
	}
	tb.pushAgent(t)
	tb.Kubectl(t, "apply", "--filename=testdata/web.yaml")
	tb.config = verify.Config{REST: tb.REST(t), Image: tb.taggedAgentImage(),
		DialExternal:  tb.Outside.NS.DialContext,
		LoadBalancers: verify.LoadBalancersNo, Progress: t.Output()}
	each(func(s setting) func(*table, *testing.T) { return s.nodes })
	var err error
	if tb.session, err = verify.Start(t.Context(), tb.config); err != nil {
		t.Fatal(err)
	}
	each(func(s setting) func(*table, *testing.T) { return s.pods })
	tb.awaitPods(t, time.Time{})

	tb.judge = tb.probe(t, "with kube-proxy and CoreDNS")
	for _, r := range tb.judge.WithVerdict(verify.Failed) {
		t.Log("the judge fails too:", r)
	}
	if len(tb.judge.WithVerdict(verify.Passed)) == 0 || !tb.judge.OK() && !tb.blocked {
		t.Error("the cluster does not work with kube-proxy and CoreDNS, so equal results prove too little")
	}

	tb.install(t)
	tb.compare(t, "with minato beside them")

	switchOver := func() { tb.minato(t, strings.Fields(tb.switching)...) }
	for _, s := range settings {
		if inner := switchOver; s.around != nil {
			switchOver = func() { s.around(tb, t, inner) }
		}
	}
	switchOver()
	tb.expectAlone(t)
	tb.compare(t, "with minato alone")
	each(func(s setting) func(*table, *testing.T) { return s.alone })

	cut := time.Now()
	for _, n := range tb.Nodes {
		tb.Reboot(t, n)
	}
	tb.awaitPods(t, cut)
	tb.expectAlone(t)
	tb.compare(t, "after a reboot")
}

// probe runs all probes once.
func (tb *table) probe(t *testing.T, round string) verify.Report {
	t.Helper()
	report, err := tb.session.Probe(t.Context())
	if err != nil {
		t.Fatalf("probe %s: %v", round, err)
	}
	if tb.byChance != nil {
		report.Results = slices.DeleteFunc(report.Results, tb.byChance)
	}
	for _, more := range tb.more {
		report.Results = append(report.Results, more(t)...)
	}
	t.Logf("%s %s: %d probes passed, %d failed, %d noted, %d skipped", time.Now().Format(time.TimeOnly), round,
		len(report.WithVerdict(verify.Passed)), len(report.WithVerdict(verify.Failed)),
		len(report.WithVerdict(verify.Inconclusive)),
		len(report.WithVerdict(verify.Skipped)))
	return report
}

// compare expects the results of the judge. kubeadm has no load balancer and no Ingress, so those only have to answer.
func (tb *table) compare(t *testing.T, round string) {
	t.Helper()
	for _, d := range verify.Compare(tb.judge, tb.probe(t, round)) {
		if tb.documented != nil && tb.documented(d) {
			t.Logf("%s, as documented: %s", round, d)
			continue
		}
		t.Errorf("%s: %s", round, d)
	}
	page, err := tb.Outside.Try("curl", "-sSf", "--max-time", "2", "--retry", "15", "--retry-delay", "1",
		"--retry-all-errors", tb.ingressAddr())
	if err != nil || !strings.Contains(page, "web-") {
		t.Errorf("%s: the Ingress at its load balancer's address: %q, %v", round, page, err)
	}
}

// ingressAddr is one for which node2 comes first, so that it fails if node2 is chosen and cannot announce it.
func (tb *table) ingressAddr() string { return within(tb.pool, 0, 201) }

// install installs minato as docs/start/install.md says, and adds an address pool and an Ingress.
func (tb *table) install(t *testing.T) {
	t.Helper()
	tb.installChart(t)
	tb.Kubectl(t, "apply", "--filename=../../../deploy/crds.yaml", "--filename=testdata/ingress.yaml")
	tb.Kubectl(t, "wait", "--for=condition=Established", "crd", "--all")
	pool := strings.ReplaceAll(readFile(t, "testdata/pool.yaml"), "ADDRESS", tb.ingressAddr())
	tb.Kubectl(t, "apply", "--filename="+tb.write(t, "pool.yaml", pool))
	tb.Kubectl(t, "rollout", "status", "--namespace=minato-system", "daemonset/minato-agent", "--timeout=5m")
	tb.awaitPods(t, time.Time{})
}

// awaitPods waits until all pods are ready, with containers that have started since a time.
func (c *Cluster) awaitPods(t *testing.T, since time.Time) {
	t.Helper()
	client := kubernetes.NewForConfigOrDie(c.REST(t))
	var missing string
	ready := func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // the API may be rebooting
		defer cancel()
		pods, err := client.CoreV1().Pods("").List(ctx, metav1.ListOptions{})
		if err != nil {
			missing = err.Error()
			return false, nil
		}
		for _, p := range pods.Items {
			if p.Status.Phase != corev1.PodSucceeded && !runsSince(p, since) {
				missing = fmt.Sprintf("%s/%s: %+v", p.Namespace, p.Name, p.Status)
				return false, nil
			}
		}
		return true, nil
	}
	if err := wait.PollUntilContextTimeout(t.Context(), time.Second, 6*time.Minute, true, ready); err != nil {
		t.Fatalf("wait for all pods: %s", missing)
	}
}

func runsSince(p corev1.Pod, since time.Time) bool {
	for _, s := range p.Status.ContainerStatuses {
		if !s.Ready || s.State.Running == nil || s.State.Running.StartedAt.Time.Before(since) {
			return false
		}
	}
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
