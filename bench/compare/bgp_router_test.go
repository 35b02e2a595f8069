//go:build linux

package compare

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

const nodeASN, routerASN = 64512, 64513

// routerAddr is the address of router i, and nodeAddrAt is the node's address on the link to it.
func routerAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{172, 31, byte(i), 1}) }
func nodeAddrAt(i int) netip.Addr { return routerAddr(i).Next() }

// startRouter starts router i in a namespace of its own, with the node as its only neighbor.
func (w *world) startRouter(t *testing.T, i int, asn uint32, node router.Neighbor) (*router.Router, netns.NS) {
	ns := netnstest.NewNamespace(t, "router")
	netnstest.AddVethPair(t, w.node, fmt.Sprint("uplink", i), nodeAddrAt(i).String()+"/24", ns, "eth0",
		routerAddr(i).String()+"/24")
	node.Addr = nodeAddrAt(i).String()
	r := router.Start(t, router.BIRD, ns, router.Config{ASN: asn, Neighbors: []router.Neighbor{node}})
	// A speaker that is refused waits before it dials again.
	for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if yes, err := ns.IsListening(netip.AddrPortFrom(routerAddr(i), 179), unix.IPPROTO_TCP); yes {
			return r, ns
		} else if time.Since(start) > poll.Timeout {
			t.Fatalf("BIRD does not listen: %v", err)
		}
	}
}

// timedRouter is a BIRD that puts its routes into the kernel. The kernel reports each of them, so nothing has to poll.
type timedRouter struct {
	mu      sync.Mutex
	routes  map[string]bool
	changed time.Time // when the number of routes last changed
	signal  chan struct{}
}

func (w *world) startTimedRouter(t *testing.T, i int) *timedRouter {
	_, ns := w.startRouter(t, i, routerASN, router.Neighbor{ASN: nodeASN})
	r := &timedRouter{routes: map[string]bool{}, signal: make(chan struct{}, 1)}
	updates, done := make(chan netlink.RouteUpdate, 1024), make(chan struct{})
	err := ns.Do(func() error {
		return netlink.RouteSubscribeWithOptions(updates, done,
			netlink.RouteSubscribeOptions{ReceiveBufferSize: 64 << 20, ReceiveBufferForceSize: true})
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { close(done) })
	go r.follow(updates)
	return r
}

func (r *timedRouter) follow(updates <-chan netlink.RouteUpdate) {
	for u := range updates {
		if u.Protocol != unix.RTPROT_BIRD {
			continue
		}
		r.mu.Lock()
		before := len(r.routes)
		if u.Type == unix.RTM_NEWROUTE {
			r.routes[u.Dst.String()] = true
		} else {
			delete(r.routes, u.Dst.String())
		}
		if len(r.routes) != before {
			r.changed = time.Now()
		}
		r.mu.Unlock()
		select {
		case r.signal <- struct{}{}:
		default:
		}
	}
}

// awaitRoutes waits until each router has a number of routes from a speaker, and returns when the last one got there.
func awaitRoutes(t *testing.T, routers []*timedRouter, want int, from *running) (last time.Time) {
	t.Helper()
	timeout := time.After(*limit)
	for i, r := range routers {
		for {
			r.mu.Lock()
			have, changed := len(r.routes), r.changed
			r.mu.Unlock()
			if have == want {
				if changed.After(last) {
					last = changed
				}
				break
			}
			select {
			case <-r.signal:
			case <-timeout:
				t.Fatalf("router %d has %d routes instead of %d\n%s", i, have, want, from.output())
			}
		}
	}
	return last
}
