//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// flow is a tracked connection, with the ends that the rules have seen.
type flow struct {
	nfnl.Flow
	node   *node
	pods   netip.Prefix // of the node
	from   netip.Addr
	to     netip.AddrPort
	ofNode bool   // the node has made it, but not for its proxy
	socket socket // of the proxy, if the flow is at its node
}

// ResetDeniedConnections ends the connections that changes have forbidden since the last call. It reads all tracked
// connections, and Update goes on meanwhile.
func (a *Applier) ResetDeniedConnections() error {
	a.mu.Lock()
	due := a.narrowed && a.plan != nil && !a.cfg.Audit
	a.narrowed = a.narrowed && !due
	a.mu.Unlock()
	if !due {
		return nil
	}

	awaitPackets()
	var all []flow
	err := a.each(func(n *node) error { return n.flows(func(f flow) { all = append(all, f) }) })
	a.findProxies(all)
	a.mu.Lock()
	all = slices.DeleteFunc(all, func(f flow) bool { return a.plan == nil || f.allowedBy(a.plan) })
	a.mu.Unlock()
	for _, f := range all {
		if f.socket != nil {
			hangUp(f.socket)
		}
	}

	for _, f := range all {
		err = errors.Join(err, f.node.conn.DeleteFlow(f.Flow))
	}

	if err != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.narrowed = true
		return fmt.Errorf("end the forbidden connections: %w", err)
	}
	return nil
}

// flows yields the connections of the node's pods, and those that the node itself has made.
func (n *node) flows(yield func(flow)) error {
	var own []netip.Addr
	if err := n.Netns.Do(func() (err error) { own, err = netns.HostAddrs(); return err }); err != nil {
		return err
	}

	for _, family := range n.Families {
		for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, family.icmp()} {
			err := n.conn.Flows(nfnl.FamilyOf(family.ClusterDNS), protocol, func(tracked nfnl.Flow) {
				f := flow{
					Flow:   tracked,
					node:   n,
					pods:   family.PodCIDR,
					from:   tracked.Src.Addr(),
					to:     tracked.ReplySrc,
					ofNode: slices.Contains(own, tracked.Src.Addr()),
				}
				if tracked.Dst.Addr() == family.ClusterDNS && f.to.Addr() == family.ClusterDNS {
					f.to = tracked.Dst
				}
				if f.ofNode || f.pods.Contains(f.from) || f.pods.Contains(f.to.Addr()) {
					yield(f)
				}
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// findProxies gives the connections of the proxies their source, on the node of the proxy and on that of the backend.
func (a *Applier) findProxies(all []flow) {
	proxies := map[tuple]netip.Addr{} // by the packets that leave the node
	for i := range all {
		f := &all[i]
		protocol, proxy := model.Protocol(f.Protocol), netpol.ProxySourceAddr(f.pods)
		if f.ofNode {
			f.socket = a.socketOf(tuple{protocol, f.Src, f.Dst})
		}
		if f.socket != nil || (f.ofNode && f.ReplyDst.Addr() == proxy) { // the latter may be of the replaced process
			f.from = proxy
			f.ofNode = false
			proxies[tuple{protocol, f.ReplyDst, f.ReplySrc}] = proxy
		}
	}

	for i, f := range all {
		if proxy, ok := proxies[tuple{model.Protocol(f.Protocol), f.Src, f.Dst}]; ok {
			all[i].from = proxy
		}
	}
}

func (f flow) allowedBy(plan *policy.Plan) bool {
	protocol, to, byProxy := model.Protocol(f.Protocol), f.to.Addr(), f.from == netpol.ProxySourceAddr(f.pods)
	if f.pods.Contains(f.from) && !byProxy && !plan.Allows(netpol.Egress, f.from, to, protocol, f.to.Port()) {
		return false
	}
	judged := (f.pods.Contains(to) && !f.ofNode) || (byProxy && plan.HasPod(to))
	return !judged || plan.Allows(netpol.Ingress, to, f.from, protocol, f.to.Port())
}
