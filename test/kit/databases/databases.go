//go:build linux

// Package databases shows when the clients of PostgreSQL and Redis notice that their server is gone, on any cluster
// with the nodes node1, node2 and node3.
//
// The namespaces Drained and Plain have the same pods, but only the Service of the first has a drain timeout, of 0s.
// Each has 100 clients: psql, redis-cli and redis-benchmark. Half write, and half only wait. The tests log the times,
// and fail if a client does not notice, or if one loses its connection too early.
package databases

import (
	_ "embed"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/poll"
)

//go:embed pods.yaml
var manifest string

// The image of all pods, and their namespaces.
const (
	Image          = "minato/databases"
	Drained, Plain = "drained", "plain"
)

const (
	clients = 100
	timeout = 2 * time.Minute
)

// Cluster is where the pods run.
type Cluster struct {
	Kubectl func(t testing.TB, args ...string) string
	// KubeProxy says that it serves the nodes. Then no client has to notice anything.
	KubeProxy bool
}

func (c Cluster) in(t *testing.T, namespace, args string) string {
	t.Helper()
	return strings.TrimSpace(c.Kubectl(t, append([]string{"--namespace=" + namespace}, strings.Fields(args)...)...))
}

// Start creates the pods, and connects the clients of Plain. write returns a file that kubectl can read.
func (c Cluster) Start(t *testing.T, write func(content string) string) {
	for _, namespace := range []string{Drained, Plain} {
		c.Kubectl(t, "create", "namespace", namespace)
		c.in(t, namespace, "wait --for=create serviceaccount/default")
		c.in(t, namespace, "apply --filename="+write(manifest))
	}
	c.in(t, Drained, "annotate service db "+model.DrainAnnotation+"=0s")
	c.connect(t, Plain)
}

// connect makes the first server the only endpoint, and connects all clients to it.
func (c Cluster) connect(t *testing.T, namespace string) {
	t.Helper()
	c.in(t, namespace, "rollout status deployment/first --timeout=3m")
	c.in(t, namespace, "wait --for=condition=Ready pods --all --timeout=3m")
	c.in(t, namespace, "label pod second role-")
	c.in(t, namespace, "label pods --selector=app=first role=primary --overwrite")
	c.in(t, namespace, "exec deployment/first -- redis-cli SET server first")
	poll.OKWithin(t, timeout, func() error {
		got := c.Kubectl(t, "--namespace="+namespace, "exec", "clients", "--", "bash", "-c",
			"for i in $(seq 20); do timeout 1 redis-cli -h db GET server 2>&1; done; true")
		if strings.Count(got, "first") != 20 {
			return fmt.Errorf("the Service leads to %q", got)
		}
		return nil
	})
	c.in(t, namespace, "exec clients -- bash /scripts/connect")
	c.awaitSessions(t, namespace, clients)
}

func (c Cluster) awaitSessions(t *testing.T, namespace string, want int) {
	t.Helper()
	poll.OKWithin(t, timeout, func() error {
		if got := c.in(t, namespace, "exec deployment/first -- bash /scripts/count"); got != strconv.Itoa(want) {
			return fmt.Errorf("the server in %s has %s sessions, want %d", namespace, got, want)
		}
		return nil
	})
}

// ExpectOpen checks that all clients of Plain still have their connections.
func (c Cluster) ExpectOpen(t *testing.T, after string) {
	t.Helper()
	if ended := c.in(t, Plain, "exec clients -- cat /tmp/ended"); ended != "" {
		t.Fatalf("after %s, clients have ended:\n%s", after, ended)
	}
	t.Logf("after %s, all %d clients are connected", after, clients)
}

// awaitEnd waits until all clients have ended, and logs how long after an event that was.
func (c Cluster) awaitEnd(t *testing.T, namespace, event string, at, notBefore time.Time) {
	t.Helper()
	ended := ""
	for last := false; !last && strings.Count(ended, "\n") < clients-1; {
		time.Sleep(2 * time.Second) // kubectl takes CPU time from the clients
		last = time.Since(at) > timeout
		ended = c.in(t, namespace, "exec clients -- sort -n /tmp/ended")
	}
	n, latest := 0, at
	for line := range strings.Lines(ended) {
		seconds, err := strconv.ParseFloat(strings.Fields(line)[0], 64)
		n, latest = n+1, time.UnixMilli(int64(seconds*1000))
		if err != nil || latest.Before(notBefore) && !c.KubeProxy {
			t.Fatalf("%s: a client has ended %s too early: %s", namespace, notBefore.Sub(latest), line)
		}
	}
	t.Logf("%s: %d of %d clients have noticed %s, the last one after %.2f s", namespace, n, clients, event,
		latest.Sub(at).Seconds())
	if n < clients && !c.KubeProxy {
		t.FailNow()
	}
}

// RollOut replaces the first server of Plain. Its clients stay with the terminating pod until that is killed.
func (c Cluster) RollOut(t *testing.T) {
	const grace = 20 * time.Second
	start := time.Now()
	old := c.in(t, Plain, "get pods --selector=app=first --output=name")
	c.in(t, Plain, "rollout restart deployment/first")
	c.awaitEnd(t, Plain, "the end of a rolling update", start, start.Add(grace))
	c.in(t, Plain, "delete --ignore-not-found "+old)
	c.connect(t, Plain)
}

// MoveLabel makes the second servers the only endpoints.
func (c Cluster) MoveLabel(t *testing.T) {
	c.connect(t, Drained)
	var moved time.Time
	for _, namespace := range []string{Plain, Drained} {
		c.in(t, namespace, "label pod second role=primary")
		moved = time.Now()
		c.in(t, namespace, "label pods --selector=app=first role-")
	}
	c.awaitEnd(t, Drained, "the moved label", moved, moved)
	if !c.KubeProxy {
		c.awaitSessions(t, Drained, 0) // with their locks
	}
	c.ExpectOpen(t, "a moved label")
}

// KillNode follows MoveLabel. kill cuts the power of node3, while both servers are endpoints.
func (c Cluster) KillNode(t *testing.T, kill func()) {
	if !c.KubeProxy {
		c.connect(t, Drained)
	}
	for _, namespace := range []string{Plain, Drained} {
		c.in(t, namespace, "label pods --selector=app role=primary --overwrite")
		c.in(t, namespace, "wait endpointslices --all --for=jsonpath={.endpoints[1].nodeName}")
	}
	killed := time.Now()
	kill()
	c.awaitEnd(t, Drained, "the dead node", killed, killed)
	silent := killed.Add(30 * time.Second)
	if c.KubeProxy {
		c.awaitEnd(t, Plain, "the dead node", killed, killed)
		return
	}
	c.in(t, Plain, `wait endpointslices --all --timeout=2m --for=jsonpath=`+
		`{.endpoints[?(@.nodeName=="node3")].conditions.serving}=false`)
	time.Sleep(time.Until(silent))
	t.Logf("both witnesses agree after %.1f s", time.Since(killed).Seconds())
	c.awaitEnd(t, Plain, "that", time.Now(), silent)
}
