//go:build linux

package kubeadm

import (
	"context"
	"flag"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/test/kit/load"
)

var control = flag.Bool("control", false,
	"TestNodeFailure and TestLongConnections use kube-proxy and CoreDNS, and only print what fails")

// TestNodeFailure switches off a node while clients use the Services. Everything that begins more than a second later
// succeeds, although the API does not know yet that the node is gone.
func TestNodeFailure(t *testing.T) { failNode(t, false) }

// TestNodeFailureWithoutTheAPI does the same while the API server is down.
func TestNodeFailureWithoutTheAPI(t *testing.T) { failNode(t, true) }

func failNode(t *testing.T, withoutAPI bool) {
	c := New(t, "nginx:1.12")
	victim, watched := c.Nodes[0], 30*time.Second // the Node becomes NotReady after 40 s at the earliest
	var addresses []string
	if *control {
		watched = 90 * time.Second
		c.StartAddon(t, "kube-proxy")
		c.StartAddon(t, "coredns")
		c.Kubectl(t, "apply", "-f", "testdata/web.yaml")
		c.Kubectl(t, "scale", "deployment/web", "--replicas=6") // some on each node
		c.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=3m")
	} else {
		c.startExposed(t)
		toMinato, _ := documentedPatches(t)
		c.Kubectl(t, "apply", "-f", "testdata/kube-dns.yaml")
		c.shell(t, toMinato)
		victim, addresses = c.announcerOf(t, exposed), []string{exposed + ":80", lastOne + ":80"}
	}
	c.expectKubeDNS(t)
	c.expectFailover(t, failover{victim: victim, addresses: addresses, withoutAPI: withoutAPI, limit: time.Second,
		watched: watched})
}

// failover describes a node's failure.
type failover struct {
	victim     *Machine
	addresses  []string      // of load balancers
	withoutAPI bool          // the API server is stopped first
	limit      time.Duration // every connection and query that begins later must succeed
	udpGrace   time.Duration // how much longer a query may be lost, because its port still has a flow to a dead DNS pod
	watched    time.Duration // how long clients go on
}

// expectFailover switches off a node under traffic.
func (c *Cluster) expectFailover(t *testing.T, want failover) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	wait := c.useServices(ctx, t, want.victim, want.addresses)
	if want.withoutAPI {
		c.killAPI(t)
	}
	time.Sleep(5 * time.Second) // all is well
	failure := time.Now()
	want.victim.SwitchOff(t)
	time.Sleep(want.watched)
	cancel()
	for _, o := range wait() {
		if o.all == len(o.failed) {
			t.Errorf("%s: none of %d succeeded", o.name, o.all)
		}
		last := load.Failure{At: failure}
		for _, f := range o.failed {
			if f.At.After(last.At) {
				last = f
			}
		}
		after := last.At.Sub(failure)
		t.Logf("%s: %d of %d failed; the last one began %.1f s after the failure",
			o.name, len(o.failed), o.all, after.Seconds())

		limit := want.limit
		if o.isUDP {
			limit += want.udpGrace
		}
		if after > limit && !*control {
			t.Errorf("%s: %v", o.name, last)
		}
	}
}

// outcome is what became of connections to one address, or of questions about names.
type outcome struct {
	name   string
	isUDP  bool
	all    int
	failed []load.Failure
}

// useServices opens 500 connections a second until ctx ends: on each node but one to the ClusterIP, and outside to the
// NodePort of the same nodes and to further addresses. These nodes also ask for names. wait waits for the last answer.
// Its first outcome is that of connections to a pod: if these fail too, the cause is probably not the Service layer.
func (c *Cluster) useServices(ctx context.Context, t *testing.T, except *Machine,
	addresses []string) (wait func() []outcome) {
	pods := strings.Fields(c.Kubectl(t, "get", "pods", "--selector=app=web",
		"--field-selector=spec.nodeName!="+except.Name, "--output=jsonpath={.items[*].status.podIP}"))
	var loads []*load.Load
	open := func(from *Machine, address string) {
		rate := 500 / (2*(len(c.Nodes)-1) + len(addresses)) // besides those to the pod
		loads = append(loads, load.Start(ctx, rate, []load.Source{{NS: from.NS}}, address))
	}
	open(c.Control, pods[0]+":80")
	for _, address := range addresses {
		open(c.Outside, address)
	}
	var names []*load.Questions
	var asking sync.WaitGroup
	for _, n := range c.Nodes {
		if n == except {
			continue
		}
		open(n, clusterIP)
		open(c.Outside, n.Addr+nodePort)
		q := questions(n)
		names = append(names, q)
		asking.Go(func() { q.Run(ctx) })
	}
	return func() (all []outcome) {
		for _, l := range loads {
			l.Wait()
			all = append(all, outcome{name: l.Address, all: l.Connections(), failed: l.Failed()})
		}
		asking.Wait()
		for _, q := range names {
			o := outcome{name: "questions on " + q.From.NS.String(), isUDP: true, all: q.Asked}
			for _, l := range q.Lost {
				o.failed = append(o.failed, load.Failure{At: l.At, Err: l.Err})
			}
			all = append(all, o)
		}
		return all
	}
}
