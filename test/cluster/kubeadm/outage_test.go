//go:build linux

package kubeadm

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/types"
	auditv1 "k8s.io/apiserver/pkg/apis/audit/v1"
)

var outage = flag.Duration("outage", 10*time.Second, "how long the API server is away in TestAPIOutage")

// Without the API server, connections, DNS and announced addresses continue, although an agent is killed and starts
// again. When the API returns, the agents read each kind of object once.
func TestAPIOutage(t *testing.T) {
	c := New(t, "nginx:1.12")
	c.startExposed(t)
	toMinato, _ := documentedPatches(t)
	c.Kubectl(t, "apply", "-f", "testdata/kube-dns.yaml")
	c.shell(t, toMinato)
	c.expectKubeDNS(t)
	ways := append(c.ways(t, "web", clusterIP, nodePort), c.outside("web", exposed+":80"), c.ingress("web", lastOne+":80"))

	first := c.announcerOf(t, exposed)
	c.killAPI(t)
	c.expectNoLoss(t, ways[:len(ways)-1], func() { // the HTTP proxy of the node starts anew
		first.Run(t, "sh", "-c", "kill -9 $(pidof minato-agent)")
		first.Eventually(t, c.bin+"minato-agent", "--started")
	})
	c.expectNoLostQuestion(t, func() {
		c.expectNoLoss(t, ways, func() { time.Sleep(*outage) })
	})

	log := filepath.Join(c.dir, "audit.log")
	c.startAPI(t, "--audit-policy-file="+c.write(t, "audit.yaml", auditPolicy), "--audit-log-path="+log)
	returned := time.Now()
	c.awaitAgents(t)
	t.Logf("all agents know a new Service %s after the API has returned", time.Since(returned))
	expectNoStorm(t, log)
}

// auditPolicy makes the API server write down the requests of the agents.
const auditPolicy = `apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: Metadata, users: ["system:serviceaccount:kube-system:minato-agent"]}
- {level: None}
`

// expectNoStorm checks in an audit log that each agent has read each kind of object only once.
func expectNoStorm(t *testing.T, log string) {
	t.Helper()
	data, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	requests := map[types.UID]auditv1.Event{} // each has an event when it starts, and one when it ends
	for line := range strings.Lines(string(data)) {
		var e auditv1.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatal(err)
		}
		requests[e.AuditID] = e
	}
	lists, seconds := map[string]int{}, map[int64]int{}
	for _, e := range requests {
		seconds[e.RequestReceivedTimestamp.Unix()]++
		request, err := url.Parse(e.RequestURI)
		if err != nil {
			t.Fatal(err)
		}
		q := request.Query()
		if e.ResponseStatus.Code == http.StatusOK && (e.Verb == "list" || q.Get("sendInitialEvents") == "true") {
			lists[fmt.Sprint(e.SourceIPs, request.Path, q.Get("fieldSelector"), q.Get("labelSelector"))]++
		}
	}
	t.Logf("%d requests of the agents, at most %d in a second; %d read all objects of a kind", len(requests),
		slices.Max(slices.Collect(maps.Values(seconds))), len(lists))
	for list, count := range lists {
		if count > 1 {
			t.Errorf("read %d times: %s", count, list)
		}
	}
}
