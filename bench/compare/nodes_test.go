//go:build linux

package compare

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

var (
	nodeCount = flag.Int("nodes", 5000, "of TestNodeChanges and TestIdleProxies")
	nodeGap   = flag.Duration("node-gap", 50*time.Millisecond, "between two changes of TestNodeChanges")
	idleTime  = flag.Duration("idle", 10*time.Minute, "how long TestIdleProxies counts; a watch lasts 5 to 10 minutes")
)

// TestNodeChanges prints the CPU time of the whole process for one change of a Node. The agent is the leader. The Nodes
// that change are those that announce an address, which costs the most. The revisions show that changes were neither
// merged nor left for later.
func TestNodeChanges(t *testing.T) {
	needPrograms(t)
	fmt.Println("| Nodes | components | change | CPU for each | changes | revisions | |\n|---|---|---|---|---|---|---|")
	for _, components := range []string{"proxy,loadbalancer", "proxy,dns,loadbalancer,ingress"} {
		t.Run(components, func(t *testing.T) { measureNodeChanges(t, components) })
	}
}

func measureNodeChanges(t *testing.T, components string) {
	w, c := newWorld(t), newLarge(*nodeCount)
	w.listen(t)
	r := w.start(t, minato(components, 0), c)
	if _, err := w.synced(r, largeSize, *limit); err != nil {
		t.Fatal(err)
	}
	r.rest()
	c.addAgentService()
	r.rest()
	edited := func(edit func(*corev1.Node)) func(int) {
		return func(i int) {
			n := simulatedNode(i)
			edit(n)
			c.Set(n)
		}
	}
	restore, nodes := edited(func(*corev1.Node) {}), c.announcers()
	for _, kind := range []struct {
		name   string
		change func(node int)
	}{
		{"none", func(int) {}},
		{"a report of its status", restore},
		{"a label", edited(func(n *corev1.Node) { n.Labels["rack"] = "one" })},
		{"its zone", edited(func(n *corev1.Node) { n.Labels[corev1.LabelTopologyZone] = "west" })},
		{"not Ready", edited(func(n *corev1.Node) { n.Status.Conditions[0].Status = corev1.ConditionUnknown })},
		{"Ready again", restore},
		{"deleted", func(i int) { c.Delete(simulatedNode(i)) }},
		{"new", restore},
		{"its agent is not ready", func(i int) { c.Set(c.agents(i, false)) }},
	} {
		revision, before := w.revision(t), r.cpu()
		for _, i := range nodes {
			kind.change(i)
			time.Sleep(*nodeGap)
		}
		r.rest()
		each := (r.cpu() - before) / time.Duration(len(nodes))
		fmt.Printf("| %d | %s | %s | %.1f ms | %d | %d | load %s |\n", c.nodes, components, kind.name,
			each.Seconds()*1000, len(nodes), w.revision(t)-revision, load())
	}
}

// rest waits until the peer has used no more than one tick of CPU time in a second.
func (r *running) rest() {
	for deadline := time.Now().Add(*limit); time.Now().Before(deadline); {
		before := r.cpu()
		if time.Sleep(time.Second); r.cpu()-before <= 10*time.Millisecond {
			return
		}
	}
}

var appliedRevision = regexp.MustCompile(`(?m)^minato_applied_revision\{.*"nftables".*\} (\d+)$`)

// revision is the one that the agent has brought into the kernel.
func (w *world) revision(t *testing.T) int {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: w.node.DialContext}}
	response, err := client.Get("http://127.0.0.1:10249/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	found := appliedRevision.FindSubmatch(metrics)
	if found == nil {
		t.Fatalf("the metrics have no revision: %v", err)
	}
	revision, _ := strconv.Atoi(string(found[1]))
	return revision
}

var anonymousKB = regexp.MustCompile(`RssAnon:\s+(\d+)`)

// anonymous is the resident memory without the pages of files, in MB. The kernel can drop those at any time.
func (r *running) anonymous() (mb float64) {
	for pid := range r.processes() {
		status, _ := os.ReadFile("/proc/" + pid + "/status")
		if found := anonymousKB.FindSubmatch(status); found != nil {
			kB, _ := strconv.ParseFloat(string(found[1]), 64)
			mb += kB / 1024
		}
	}
	return mb
}

// counted is an API that counts the requests of one peer.
type counted struct {
	api               http.Handler
	requests, watches atomic.Int64
	bytes             atomic.Int64 // of response bodies
}

// countingWriter counts the bytes of a response.
type countingWriter struct {
	http.ResponseWriter
	bytes *atomic.Int64
}

func (w countingWriter) Write(p []byte) (int, error) {
	w.bytes.Add(int64(len(p)))
	return w.ResponseWriter.Write(p)
}

func (w countingWriter) Flush() { w.ResponseWriter.(http.Flusher).Flush() }

func (c *counted) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if c.requests.Add(1); r.URL.Query().Has("watch") {
		c.watches.Add(1)
		defer c.watches.Add(-1)
	}
	if strings.HasSuffix(r.URL.Path, "/customresourcedefinitions") { // the feed lacks the kind, and a real API has it
		w.Header().Set("Content-Type", "application/json")
		_ = http.NewResponseController(w).Flush() // it fails only if the client has left
		<-r.Context().Done()
		return
	}
	c.api.ServeHTTP(countingWriter{w, &c.bytes}, r)
}

// TestIdleProxies prints what proxies ask of the API, and what they cost, while nothing changes but the status that
// each kubelet reports every five minutes. They run at the same time, each on a node of its own. With
// -other-agents, other builds run with the chart's components too.
func TestIdleProxies(t *testing.T) {
	needPrograms(t)
	c := newLarge(*nodeCount)
	c.addAgentService()
	c.publishNodes(t)
	asCharted := peer{name: "minato, the chart's defaults", args: func(kubeconfig, dir string) []string {
		key := write(dir, "key", strings.Repeat("k", 32))
		return append(minato("proxy,loadbalancer", 0).args(kubeconfig, dir), "--heartbeat-key-file", key,
			"--controller-dir", dir)
	}}
	withoutKey := peer{name: "minato, without a heartbeat key", args: func(kubeconfig, dir string) []string {
		return append(minato("proxy,loadbalancer", 0).args(kubeconfig, dir), "--controller-dir", dir)
	}}
	type idle struct {
		peer
		*running
		counted
		atStart      int64
		bytesAtStart int64
		before       time.Duration
	}
	peers := append(proxies(), asCharted, withoutKey)
	for _, file := range otherBuilds() {
		peers = append(peers, asCharted.builtAs(file), withoutKey.builtAs(file))
	}
	var all []*idle
	for _, p := range peers {
		if !p.wanted() {
			continue
		}
		w, one := newWorld(t), &idle{peer: p, counted: counted{api: c}}
		w.listen(t)
		one.running = w.start(t, p, &one.counted)
		if _, err := w.synced(one.running, largeSize, *limit); err != nil {
			t.Fatalf("%s: %v", p.name, err)
		}
		all = append(all, one)
	}
	time.Sleep(*period)
	for _, p := range all {
		p.atStart, p.bytesAtStart, p.before = p.requests.Load(), p.bytes.Load(), p.cpuClock(t).read(t)
	}
	reports := time.NewTicker(5 * time.Minute / time.Duration(c.nodes))
	defer reports.Stop()
	for i, end := 0, time.Now().Add(*idleTime); time.Now().Before(end); i++ {
		<-reports.C
		c.Set(simulatedNode(1 + i%(c.nodes-1)))
	}
	fmt.Printf("| %d Nodes, %s | requests at the start | while idle | kB at the start | while idle | watches | RSS MB "+
		"| anonymous | kernel | CPU | |\n%s|\n", c.nodes, *idleTime, strings.Repeat("|---", 11))
	for _, p := range all {
		cpu := (p.cpuClock(t).read(t) - p.before).Round(time.Millisecond)
		fmt.Printf("| %s | %d | %d | %.0f | %.1f | %d | %.0f | %.0f | %.0f | %s | load %s |\n", p.name, p.atStart,
			p.requests.Load()-p.atStart, float64(p.bytesAtStart)/1000, float64(p.bytes.Load()-p.bytesAtStart)/1000,
			p.watches.Load(), p.rss(), p.anonymous(), p.kernelMemory(), cpu, load())
	}
}
