//go:build linux

package agent_test

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const limit = model.MaxSmallClusterNodes

func TestTheLastOfThreeNodesServesEveryIPWithoutTheAPI(t *testing.T) {
	c := newFailoverCluster(t, 3, 3)

	// Linux answers no probe by proxy, so such a router does not keep the node from taking an IP.
	router := c.lan.AddNode("router", lanAddr(2)+"/24")
	netnstest.Shell(t, router, "sysctl -qw net.ipv4.conf.eth0.proxy_arp=1 net.ipv4.conf.eth0.proxy_arp_pvlan=1",
		"ip neigh add proxy "+c.vips[1]+" dev eth0")

	c.nodes[2].stopAPI()
	start := time.Now()
	c.powerOff(c.nodes[:2]...)
	c.awaitAnnouncers(c.nodes[:2]...)
	t.Logf("every IP is announced after %s", time.Since(start))

	c.awaitPods(1)
	t.Logf("no connection goes to a dead node after %s", time.Since(start))
}

func TestAFirewallThatBlocksHeartbeatsMovesNothing(t *testing.T) {
	for _, tt := range []struct {
		agents, nodes int
		verdict       string
		pods          int // that get new connections to directVIP
	}{
		{3, 3, "drop", 3},
		{3, 3, "reject", 3},
		{2, 2, "drop", 1}, // one silent node of two is taken for dead
		{6, limit + 1, "drop", 3},
	} {
		t.Run(fmt.Sprint(tt.verdict, " among ", tt.nodes), func(t *testing.T) {
			c := newFailoverCluster(t, tt.agents, tt.nodes)
			owners := c.awaitAnnouncers()
			held := c.hold()

			c.throttles.Store(true)
			unblock := c.blockHeartbeats("", tt.verdict, c.nodes...)
			c.wantAnnouncersFor(6*time.Second, owners)
			c.awaitPods(tt.pods)
			c.awaitEvent("open UDP port 10262")

			unblock()
			c.wantAnnouncersFor(4*time.Second, owners)
			held.End("blocked heartbeats", "")
		})
	}
}

func TestARackThatReachesOnlyTheLANGivesUpItsIPs(t *testing.T) {
	c := newFailoverCluster(t, 10, limit+1)
	rack := c.nodes[3:5]
	addrs := fmt.Sprintf("{ %s, %s }", lanAddr(firstAgent+3), lanAddr(firstAgent+4))
	if !slices.Contains(slices.Collect(maps.Values(c.awaitAnnouncers())), rack[0]) {
		t.Fatal("the rack has no IP, so this test checks nothing")
	}

	for _, n := range rack {
		n.stopAPI()
	}
	c.blockHeartbeats(fmt.Sprintf("ip saddr %s ip daddr != %[1]s drop; udp dport %d ip saddr != %[1]s ip daddr %[1]s",
		addrs, model.HeartbeatPort), "drop", c.nodes...)
	c.wantAnnouncersFor(3*time.Second, c.awaitAnnouncers(rack...))
}

func TestCrossingTheLimitChangesNothingThatAClientSees(t *testing.T) {
	c := newFailoverCluster(t, 6, limit)
	dead := c.nodes[2]
	c.powerOff(dead)
	owners := c.awaitAnnouncers(dead)
	c.awaitPods(2)
	held := c.hold()

	// Each pause outlasts the detector of the other size.
	const pause = 33 * time.Second
	c.api.Set(nodeWithoutMachine(limit))
	c.wantAnnouncersFor(pause, owners)
	c.awaitPods(2)

	c.api.Delete(nodeWithoutMachine(limit))
	c.wantAnnouncersFor(pause, owners)
	c.awaitPods(2)
	held.End("growing and shrinking", "")

	c.mu.Lock()
	defer c.mu.Unlock()
	if got := strings.Join(slices.Compact(c.published), " "); strings.ReplaceAll(got, dead.name, "") != "" {
		t.Errorf("the silent nodes were %q, want only %s", got, dead.name)
	}
}

func TestDirectServerReturnSurvivesAReloadOfEachFirewall(t *testing.T) {
	c := newFailoverCluster(t, 3, 3)
	held := c.hold()
	for _, n := range c.nodes {
		netnstest.Shell(t, n.node, "nft flush ruleset")
		time.Sleep(2 * time.Second)
	}
	held.End("nft flush ruleset", "")
}

// The server keeps sending while the node has no rules. The node masquerades this connection.
func TestADownloadSurvivesAReloadOfTheFirewall(t *testing.T) {
	c := newFailoverCluster(t, 1, 1)
	done := make(chan struct{})
	fakeapi.Serve(t, c.lan.NS, lanAddr(1)+":8081", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for {
			fmt.Fprintln(w, "more")
			w.(http.Flusher).Flush()
			select {
			case <-done:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	}))
	end := sync.OnceFunc(func() { close(done) })
	defer end()

	c.api.Set(c.newBalancer("files", 250), fakeapi.EndpointSlice("files", 8081, lanAddr(1)))
	client := http.Client{Transport: &http.Transport{DialContext: c.client.NS.DialContext}, Timeout: poll.Timeout}
	c.awaitAnnouncers()
	response, err := client.Get("http://" + lanAddr(250))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	for range 3 {
		netnstest.Shell(t, c.nodes[0].node, "nft flush ruleset")
		c.awaitPods(1)
	}

	end()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		t.Errorf("the download has failed: %v", err)
	}
}
