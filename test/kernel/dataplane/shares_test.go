//go:build linux

package dataplane_test

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const gatewayAddr, gatewayAddr6 = "192.0.2.1:80", "[2001:db8::1]:80"

// share is a weight and the pods of its Service. Without pods, it is invalid.
type share struct {
	weight int
	pods   []int
}

// gateway makes the Service of a Gateway with policy Local, whose ports for TCP and UDP have the same shares.
func (w *world) gateway(shares ...share) *model.Service {
	return w.service("gateway", 1, func(s *model.Service) {
		s.ExternalTrafficPolicy, s.Shares = model.Local, map[string][]model.ServiceShare{}
		for _, p := range []model.Protocol{model.TCP, model.UDP} {
			for _, addr := range []string{gatewayAddr, gatewayAddr6} {
				s.Frontends = append(s.Frontends, model.Frontend{Addr: netip.MustParseAddrPort(addr), Protocol: p,
					Kind: model.LoadBalancer, PortName: p.String()})
			}
			for _, sh := range shares {
				joined := model.ServiceShare{Share: model.Share{Weight: sh.weight}, PortName: p.String()}
				var endpoints []string
				for _, n := range sh.pods {
					endpoints = append(endpoints, fmt.Sprint("10.244.1.", n), fmt.Sprint("fd00:244:1::", n))
				}
				if endpoints != nil {
					joined.Target = w.service("target", 2, nil, endpoints...)
				}
				s.Shares[p.String()] = append(s.Shares[p.String()], joined)
			}
		}
	})
}

// gatewayConnections adds up the counters of the Gateway's pools.
func (w *world) gatewayConnections() (sum kernel.ConnectionCounts) {
	pools, err := w.dp.ReadConnectionCounts(model.ServiceName{})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, p := range pools {
		sum.Forwarded, sum.Refused, sum.Dropped = sum.Forwarded+p.Forwarded, sum.Refused+p.Refused, sum.Dropped+p.Dropped
	}
	return sum
}

// answerer opens one connection from outside, and returns the pod that answers; nothing if it is refused (TCP) or
// dropped (UDP). The counters say which datagrams were dropped, so that no timeout decides.
func (w *world) answerer(t *testing.T, network, to string) (name string, err error) {
	if network == "tcp" {
		a, err := netnstest.Echo(w.outside, network, to)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return "", nil
		}
		return a.Name, err
	}
	before, c := w.gatewayConnections(), w.client(t, w.outside, to)
	deadline := time.Now().Add(poll.Timeout)
	c.SetDeadline(deadline)
	if _, err := c.Write([]byte("who?")); err != nil {
		return "", err
	}
	now := before
	for now == before && time.Now().Before(deadline) {
		now = w.gatewayConnections()
	}
	if now.Dropped > before.Dropped {
		return "", nil
	}
	buf := make([]byte, 100)
	n, err := c.Read(buf)
	name, _, _ = strings.Cut(string(buf[:n]), " ")
	return name, err
}

func TestSharesGetTheirWeightsOfConnections(t *testing.T) {
	const connections = 3000 // five points are then more than five standard deviations
	w := newWorld(t)
	w.serve(2, 3, 4, 5)
	w.apply(w.gateway(share{60, []int{2, 3}}, share{15, []int{4}}, share{0, []int{5}}, share{25, nil}))
	want := map[string]float64{"2": 0.30, "3": 0.30, "4": 0.15, "5": 0, "": 0.25}
	for _, network := range []string{"tcp", "udp"} {
		for _, to := range []string{gatewayAddr, gatewayAddr6} {
			t.Run(network+" "+to, func(t *testing.T) {
				got := map[string]float64{}
				for range connections {
					name, err := w.answerer(t, network, to)
					if err != nil {
						t.Fatal(err)
					}
					got[name[max(0, len(name)-1):]] += 1.0 / connections
				}
				t.Log(got)
				for pod, part := range want {
					if math.Abs(got[pod]-part) > 0.05 || part == 0 && got[pod] > 0 {
						t.Errorf("pod %q gets %.3f, want %.3f", pod, got[pod], part)
					}
				}
			})
		}
	}
	if c := w.gatewayConnections(); c.Refused == 0 || c.Dropped == 0 {
		t.Errorf("counted are %+v", c)
	}
	pools, err := w.dp.ReadConnectionCounts(model.ServiceName{Namespace: "default", Name: "gateway"})
	if err != nil || len(pools[0].Endpoints) != 3 {
		t.Errorf("want each endpoint once: %+v (%v)", pools, err)
	}
}

func TestSharesAreMasqueradedAlsoToTheClientItself(t *testing.T) {
	w := newWorld(t)
	w.serve(2)
	w.apply(w.gateway(share{1, []int{2}}))
	for _, a := range []netnstest.EchoReply{netnstest.MustEcho(t, w.outside, "tcp", gatewayAddr),
		netnstest.MustEcho(t, w.outside, "udp", nodeAddr+":30001"), netnstest.MustEcho(t, w.node, "tcp", gatewayAddr),
		netnstest.MustEcho(t, w.pod(2), "tcp", gatewayAddr), netnstest.MustEcho(t, w.pod(2), "tcp", "10.96.0.1:80")} {
		if a.Peer.String() != nodeAddr {
			t.Errorf("the pod saw %s, want the node's address", a.Peer)
		}
	}
}

func TestUDPFlowsFollowTheShares(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	w.apply(w.gateway(share{1, []int{2}}))
	c := w.client(t, w.outside, gatewayAddr)
	c.expect("10.244.1.2")
	change := func(shares ...share) { // as in a snapshot, the Service keeps its own slices
		next := w.gateway(shares...)
		next.Slices = w.snap.Service(next.Name).Slices
		w.apply(next)
	}
	change(share{1, []int{2}}, share{1e6, []int{3}})
	c.expect("10.244.1.2")
	change(share{0, []int{2}}, share{1, []int{3}})
	c.expect("10.244.1.3")
	change(share{1, []int{2}})
	c.expect("10.244.1.2")
	change(share{1, nil}) // the grant is withdrawn
	if name, err := c.ask(netnstest.ShortTimeout); !timedOut(err) {
		t.Errorf("got %q (%v), want silence", name, err)
	}
	if n, ok := figures(t, w.dp)["kubeproxy_sync_proxy_rules_no_local_endpoints_total IPv4 external"]; !ok || n != 0 {
		t.Errorf("%v ports are counted as dropped by policy Local (reported: %t)", n, ok)
	}
	change(share{1, []int{3}})
	c.expect("10.244.1.3")
	change() // the route is deleted
	c.expectRefused()
}

func TestSharesAreAdoptedAndRepaired(t *testing.T) {
	w := newWorld(t)
	w.apply(w.gateway(share{2, []int{2, 3}}, share{1, []int{4}}, share{1, nil}))
	before := w.listing()
	w.dp.Close()
	w.dp = w.open()
	if w.programmed(); w.listing() != before {
		t.Errorf("a restart changes the rules:\n%s", netnstest.Diff(before, w.listing()))
	}
	for _, command := range []string{"nft flush map ip minato ep", "nft flush map ip6 minato slot",
		"nft flush chain ip minato random-over-256-unserved-64"} {
		netnstest.Shell(w.t, w.node, command)
		w.observed(true)
		if w.programmed(); len(w.differences()) > 0 {
			t.Errorf("after %s: %v", command, w.differences())
		}
	}
	if got, want := strings.Count(w.listing(), "\n"), strings.Count(before, "\n"); got != want {
		t.Errorf("the repaired rules have %d lines, want %d", got, want)
	}
}
