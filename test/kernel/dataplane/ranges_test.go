//go:build linux

package dataplane_test

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// The addresses of guarded, and of the machines that the namespace outside stands for.
const (
	vip, vip6           = "172.30.0.200:80", "[fd00:31::200]:80"
	externalIP          = "172.30.0.201:80"
	nodePort, nodePort6 = nodeAddr + ":30001", "[" + nodeAddr6 + "]:30001"

	listed              = "192.0.2.7"
	otherNode           = "172.30.0.12"
	otherNode6, farPod6 = "fd00:30::12", "fd00:244:2::5"
)

// guarded returns a dual-stack Service whose load balancer is minato, with source ranges that list one IPv4 network.
func (w *world) guarded(fromAnnotation bool) *model.Service {
	return w.service("web", 1, func(s *model.Service) {
		balanced(vip, "192.0.2.0/24")(s)
		balanced(vip6)(s)
		for addr, kind := range map[string]model.FrontendKind{"[::]:30001": model.NodePort, externalIP: model.ExternalIP} {
			s.Frontends = append(s.Frontends,
				model.Frontend{Addr: netip.MustParseAddrPort(addr), Protocol: model.TCP, Kind: kind, PortName: "tcp"})
		}
		s.SourceRangesFromAnnotation = fromAnnotation
		s.GuardsAllFrontends = true
	}, "10.244.1.2", "fd00:244:1::2")
}

// newGuardedWorld returns a world whose namespace outside also has the addresses of a listed client and of node2.
func newGuardedWorld(t *testing.T) *world {
	w := newWorld(t)
	w.serve(2)
	netnstest.Shell(w.t, w.outside, "ip route add 172.30.0.200/31 via "+nodeAddr, "ip address add "+listed+"/32 dev lo",
		"ip address add "+otherNode+"/32 dev eth0", "ip address add "+farPod6+"/128 dev lo nodad",
		"ip address add "+otherNode6+"/128 dev eth0 nodad")
	netnstest.WaitForIPv6Addrs(t, w.outside)
	netnstest.Shell(w.t, w.node, "ip route add 172.30.0.200/31 via "+outsideAddr)
	return w
}

func (w *world) addOtherNode() {
	w.snap = w.snap.Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{
			Name:     "node2",
			Addrs:    []netip.Addr{netip.MustParseAddr(otherNode), netip.MustParseAddr(otherNode6)},
			PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24"), netip.MustParsePrefix("fd00:244:2::/64")},
		})
	})
	w.apply()
}

// expectAccess connects from the address source in ns to each target. source may be empty.
func (w *world) expectAccess(admitted bool, ns netns.NS, source string, targets ...string) {
	w.t.Helper()
	timeout := netnstest.ShortTimeout
	if admitted {
		timeout = poll.Timeout
	}

	for _, target := range targets {
		err := connectFrom(ns, source, target, timeout)
		if (admitted && err != nil) || (!admitted && !timedOut(err)) {
			w.t.Errorf("from %s %s to %s: got error %v, want access %t", ns, source, target, err, admitted)
		}
	}
}

func connectFrom(ns netns.NS, source, target string, timeout time.Duration) error {
	dialer := net.Dialer{Timeout: timeout}
	if source != "" {
		dialer.LocalAddr = &net.TCPAddr{IP: net.ParseIP(source)}
	}
	return ns.Do(func() error {
		conn, err := dialer.DialContext(context.Background(), "tcp", target)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func TestSourceRangesCloseEveryExternalAddressToStrangers(t *testing.T) {
	for name, settings := range map[string]*model.KubeProxySettings{"up": nil, "agent": {}} {
		for _, setting := range []string{"field", "annotation"} {
			t.Run(name+"/"+setting, func(t *testing.T) {
				w := newGuardedWorld(t)
				w.configure(settings)
				w.addOtherNode()
				w.apply(w.guarded(setting == "annotation"))

				w.expectAccess(true, w.outside, listed, vip, nodePort, externalIP)
				w.expectAccess(false, w.outside, outsideAddr, vip, nodePort, externalIP)
				w.expectAccess(false, w.outside, "fd00:30::9", vip6, nodePort6)

				for _, source := range []string{otherNode, farPod} {
					w.expectAccess(true, w.outside, source, nodePort)
				}
				for _, source := range []string{otherNode6, farPod6} {
					w.expectAccess(true, w.outside, source, nodePort6)
				}
				for _, ns := range []netns.NS{w.node, w.pod(9)} {
					w.expectAccess(true, ns, "", vip6, nodePort, nodePort6, externalIP, "10.96.0.1:80")
					w.expectAccess(setting == "annotation", ns, "", vip) // Kubernetes applies the field to pods too
				}

				if diffs, err := w.dp.Diff(t.Context()); err != nil || len(diffs) > 0 {
					t.Errorf("the kernel differs: %s, %v", strings.Join(diffs, "; "), err)
				}
				w.listing()
			})
		}
	}
}

func TestAGuardedNodePortFollowsTheNodesAndSurvivesARestart(t *testing.T) {
	w := newGuardedWorld(t)
	w.apply(w.guarded(false))
	w.expectAccess(false, w.outside, otherNode, nodePort)

	w.addOtherNode()
	w.expectAccess(true, w.outside, otherNode, nodePort)

	w.dp = w.open()
	w.programmed()
	w.expectAccess(true, w.outside, otherNode, nodePort)
	w.expectAccess(false, w.outside, outsideAddr, nodePort)

	w.snap = w.snap.Edit(func(e *model.Editor) { e.DeleteNode("node2") })
	w.apply()
	w.expectAccess(false, w.outside, otherNode, nodePort)

	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	w.expectAccess(true, w.outside, outsideAddr, nodePort)
}

func TestNewSourceRangesEndOnlyTheFlowsOfStrangersAtANodePort(t *testing.T) {
	w := newGuardedWorld(t)
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	stranger, pod := w.client(t, w.outside, nodePort), w.client(t, w.pod(9), nodePort)
	stranger.expect("10.244.1.2")
	pod.expect("10.244.1.2")
	before := w.flows()

	w.apply(w.guarded(false))
	pod.expect("10.244.1.2")
	if after := w.flows(); len(after) != 1 || !slices.Contains(before, after[0]) {
		t.Errorf("the flows were %v and are %v, want the pod's to stay", before, after)
	}
	if got, err := stranger.ask(netnstest.ShortTimeout); !timedOut(err) {
		t.Errorf("the stranger gets %q, %v; want silence", got, err)
	}
}
