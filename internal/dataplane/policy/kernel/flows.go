//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// flow is a conntrack entry, with the source and destination that the policy rules see.
type flow struct {
	nfnl.Flow
	node         *node
	podCIDR      netip.Prefix // the node's pod CIDR
	from         netip.Addr
	to           netip.AddrPort
	openedByNode bool   // opened by the node itself, other than by its Ingress proxy
	proxySocket  socket // the Ingress proxy's socket, if the proxy on this node opened the flow
}

// ResetDeniedConnections terminates the open connections that changes since the last call have forbidden. It reads the
// whole conntrack table, but does not block Update while doing so.
func (a *Applier) ResetDeniedConnections() error {
	a.mu.Lock()
	due := a.needsConnReset && a.plan != nil && !a.cfg.Audit
	if due {
		a.needsConnReset = false
	}
	a.mu.Unlock()
	if !due {
		return nil
	}

	// List the connections once the packets that passed the old rules have created their conntrack entries.
	waitForInFlightPackets()
	var flows []flow
	collect := func(f flow) { flows = append(flows, f) }
	err := a.forEachNode(func(n *node) error { return n.forEachFlow(collect) })
	a.markProxyFlows(flows)

	a.mu.Lock()
	flows = slices.DeleteFunc(flows, func(f flow) bool { return a.plan == nil || f.allowedBy(a.plan) })
	a.mu.Unlock()

	// Close the Ingress proxy's sockets first, and then delete the conntrack entries.
	for _, f := range flows {
		if f.proxySocket != nil {
			shutdownSocket(f.proxySocket)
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

// forEachFlow calls yield for each connection to or from the node's pods, and for each one that the node itself opened.
func (n *node) forEachFlow(yield func(flow)) error {
	var hostAddrs []netip.Addr
	err := n.Netns.Do(func() (err error) {
		hostAddrs, err = netns.HostAddrs()
		return err
	})
	if err != nil {
		return err
	}

	for _, family := range n.Families {
		err := n.conn.AllFlows(nfnl.FamilyOf(family.ClusterDNS), func(tracked nfnl.Flow) {
			f := flow{
				Flow:         tracked,
				node:         n,
				podCIDR:      family.PodCIDR,
				from:         tracked.Src.Addr(),
				to:           tracked.ReplySrc,
				openedByNode: slices.Contains(hostAddrs, tracked.Src.Addr()),
			}
			// Queries to the node's DNS server may be redirected from port 53 to another port. Policies apply to port 53.
			if tracked.Dst.Addr() == family.ClusterDNS && f.to.Addr() == family.ClusterDNS {
				f.to = tracked.Dst
			}
			if f.openedByNode || f.podCIDR.Contains(f.from) || f.podCIDR.Contains(f.to.Addr()) {
				yield(f)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// markProxyFlows finds the connections that an Ingress proxy has opened. It sets their source to the proxy's own
// address, which is the one that policies check. It also attaches the proxy's socket, if that is known.
func (a *Applier) markProxyFlows(flows []flow) {
	proxies := map[connKey]netip.Addr{} // the proxy's address, by connection after NAT
	for i := range flows {
		f := &flows[i]
		protocol := model.Protocol(f.Protocol)
		proxy := netpol.ProxySourceAddr(f.podCIDR)
		if f.openedByNode {
			f.proxySocket = a.lookupSocket(connKey{protocol: protocol, from: f.Src, to: f.Dst})
		}

		// If a previous minato process opened the connection, there is no tracked socket. Recognize it by its source address
		// after SNAT.
		hasProxySource := f.openedByNode && f.ReplyDst.Addr() == proxy
		if f.proxySocket != nil || hasProxySource {
			f.from = proxy
			f.openedByNode = false
			proxies[connKey{protocol: protocol, from: f.ReplyDst, to: f.ReplySrc}] = proxy
		}
	}

	// If the backend is on another node, that node has its own conntrack entry. Give it the proxy's address too.
	for i, f := range flows {
		key := connKey{protocol: model.Protocol(f.Protocol), from: f.Src, to: f.Dst}
		if proxy, ok := proxies[key]; ok {
			flows[i].from = proxy
		}
	}
}

// allowedBy reports whether the flow passes the egress and ingress checks that its node is responsible for.
func (f flow) allowedBy(plan *policy.Plan) bool {
	protocol := model.Protocol(f.Protocol)
	to := f.to.Addr()
	byProxy := f.from == netpol.ProxySourceAddr(f.podCIDR)

	egressApplies := f.podCIDR.Contains(f.from) && !byProxy
	if egressApplies && !plan.Allows(netpol.Egress, f.from, to, protocol, f.to.Port()) {
		return false
	}

	// Check ingress for this node's pods, unless the node itself opened the connection. For the Ingress proxy, check it
	// wherever the destination pod runs.
	ingressApplies := (f.podCIDR.Contains(to) && !f.openedByNode) || (byProxy && plan.HasPod(to))
	return !ingressApplies || plan.Allows(netpol.Ingress, to, f.from, protocol, f.to.Port())
}
