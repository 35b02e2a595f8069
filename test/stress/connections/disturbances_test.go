//go:build linux

package connections

import (
	"fmt"
	"net/http"
	"time"

	"minato/internal/model"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// The actions in this file harm no node and no pod, so they excuse no lost connection.

// maxWatchBackoff is how long an agent may need to reconnect to the API. No change is promised to arrive earlier.
const maxWatchBackoff = 35 * time.Second

// flushRules reloads the firewall of each node in turn.
func (w *world) flushRules() {
	for _, n := range w.shuffledNodes() {
		w.record("flush the rules of %s", n.name)
		netnstest.Shell(w.t, n.ns, "nft flush ruleset")
		time.Sleep(2 * time.Second) // no new connection is promised until the agent has noticed
		w.pass(w.between(0, 2*time.Second))
	}
}

// blockHeartbeats starts a firewall on all nodes at the same moment. The heartbeats still cross the LAN.
func (w *world) blockHeartbeats() {
	at, length := time.Now().Add(2*time.Second).Truncate(time.Second), w.between(2*time.Second, 20*time.Second)
	verdict := []string{"drop", "reject"}[w.random.IntN(2)]
	w.record("%s all heartbeats for %s, from %s on", verdict, length, clock(at))
	for _, n := range w.nodes {
		netnstest.Run(w.t, n.ns, "nft", fmt.Sprintf("table ip firewall { chain in { type filter hook input priority 0; "+
			"meta time >= %d udp dport %d %s; }; }", at.Unix(), heartbeatPort, verdict))
	}

	w.pass(time.Until(at) + length)
	w.awaitAnnouncers()
	w.awaitClients()

	w.record("  let them pass again")
	for _, n := range w.nodes {
		netnstest.Run(w.t, n.ns, "nft", "delete table ip firewall")
	}
	w.pass(newNodeHold + reaction)
}

// cutAPI takes the API away from all agents, perhaps while their heartbeats are blocked too.
func (w *world) cutAPI() {
	w.record("cut the API")
	for _, n := range w.nodes {
		n.api.Stop()
	}

	if w.random.IntN(2) == 0 {
		w.blockHeartbeats()
	} else {
		w.pass(w.between(2*time.Second, 10*time.Second))
	}

	w.record("  restore the API")
	for _, n := range w.nodes {
		n.api = fakeapi.Serve(w.t, n.ns, "127.0.0.1:6443", http.HandlerFunc(w.serveAgent))
	}
	w.pass(maxWatchBackoff)
}

// growAndShrink adds Nodes without machines until the cluster is large, does another action, and deletes them.
func (w *world) growAndShrink() {
	var added []fakeapi.Object
	for i := nodeCount; i <= model.MaxSmallClusterNodes; i++ {
		node := fakeapi.ReadyNode(fmt.Sprint("absent", i), "")
		node.Status.Addresses = nil
		added = append(added, node)
	}

	// The detector of the other size lingers for 30 s.
	w.record("grow to %d Nodes", nodeCount+len(added))
	w.api.Set(added...)
	w.pass(w.between(0, 40*time.Second))
	w.settle()

	meanwhile := []func(){w.rollOut, w.scale, w.moveAddresses, w.flushRules, w.blockHeartbeats}
	meanwhile[w.random.IntN(len(meanwhile))]()
	w.settle()

	w.record("shrink to %d Nodes", nodeCount)
	w.api.Delete(added...)
	w.pass(w.between(newNodeHold, 40*time.Second))
}
