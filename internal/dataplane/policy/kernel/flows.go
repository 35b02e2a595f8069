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
	node     *node
	podCIDR  netip.Prefix // of the node
	from     netip.Addr
	to       netip.AddrPort
	fromNode bool   // the node has made it, but not for its proxy
	socket   socket // of the proxy, if the flow is at its node
}

// ResetDeniedConnections ends the connections that changes have forbidden since the last call. It reads all tracked
// connections, and Update goes on meanwhile.
func (a *Applier) ResetDeniedConnections() error {
	a.mu.Lock()
	due := a.needsConnReset && a.plan != nil && !a.cfg.Audit
	a.needsConnReset = a.needsConnReset && !due
	a.mu.Unlock()
	if !due {
		return nil
	}

	waitForInFlightPackets()
	var flows []flow
	err := a.forEachNode(func(n *node) error { return n.forEachFlow(func(f flow) { flows = append(flows, f) }) })
	a.markProxyFlows(flows)
	a.mu.Lock()
	flows = slices.DeleteFunc(flows, func(f flow) bool { return a.plan == nil || f.allowedBy(a.plan) })
	a.mu.Unlock()
	for _, f := range flows {
		if f.socket != nil {
			shutdownSocket(f.socket)
		}
	}

	for _, f := range flows {
		err = errors.Join(err, f.node.conn.DeleteFlow(f.Flow))
	}

	if err != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.needsConnReset = true
		return fmt.Errorf("end the forbidden connections: %w", err)
	}
	return nil
}

// forEachFlow yields the connections of the node's pods, and those that the node itself has made.
func (n *node) forEachFlow(yield func(flow)) error {
	var hostAddrs []netip.Addr
	if err := n.Netns.Do(func() (err error) { hostAddrs, err = netns.HostAddrs(); return err }); err != nil {
		return err
	}

	for _, family := range n.Families {
		for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP, unix.IPPROTO_SCTP, family.icmpProtocol()} {
			err := n.conn.Flows(nfnl.FamilyOf(family.ClusterDNS), protocol, func(tracked nfnl.Flow) {
				f := flow{
					Flow:     tracked,
					node:     n,
					podCIDR:  family.PodCIDR,
					from:     tracked.Src.Addr(),
					to:       tracked.ReplySrc,
					fromNode: slices.Contains(hostAddrs, tracked.Src.Addr()),
				}
				if tracked.Dst.Addr() == family.ClusterDNS && f.to.Addr() == family.ClusterDNS {
					f.to = tracked.Dst
				}
				if f.fromNode || f.podCIDR.Contains(f.from) || f.podCIDR.Contains(f.to.Addr()) {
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

// markProxyFlows gives the connections of the proxies their source, on the node of the proxy and on that of the backend.
func (a *Applier) markProxyFlows(flows []flow) {
	proxies := map[connKey]netip.Addr{} // by the packets that leave the node
	for i := range flows {
		f := &flows[i]
		protocol, proxy := model.Protocol(f.Protocol), netpol.ProxySourceAddr(f.podCIDR)
		if f.fromNode {
			f.socket = a.lookupSocket(connKey{protocol, f.Src, f.Dst})
		}
		if f.socket != nil || (f.fromNode && f.ReplyDst.Addr() == proxy) { // the latter may be of the replaced process
			f.from = proxy
			f.fromNode = false
			proxies[connKey{protocol, f.ReplyDst, f.ReplySrc}] = proxy
		}
	}

	for i, f := range flows {
		if proxy, ok := proxies[connKey{model.Protocol(f.Protocol), f.Src, f.Dst}]; ok {
			flows[i].from = proxy
		}
	}
}

func (f flow) allowedBy(plan *policy.Plan) bool {
	protocol, to, byProxy := model.Protocol(f.Protocol), f.to.Addr(), f.from == netpol.ProxySourceAddr(f.podCIDR)
	if f.podCIDR.Contains(f.from) && !byProxy && !plan.Allows(netpol.Egress, f.from, to, protocol, f.to.Port()) {
		return false
	}
	ingressApplies := (f.podCIDR.Contains(to) && !f.fromNode) || (byProxy && plan.HasPod(to))
	return !ingressApplies || plan.Allows(netpol.Ingress, to, f.from, protocol, f.to.Port())
}
