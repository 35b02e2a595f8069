//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"minato/internal/sys/nfnl"

	"github.com/vishvananda/netlink"
)

// host manages the instance's changes to the machine's own network namespace.
type host struct {
	*nsHandle
	*sysctlWriter
	instance   string
	boundaries []boundary
	// After Up, only the reconciler uses the following fields.
	originalSysctls   []sysctlChange // the values before minato enabled forwarding
	journal           *journal
	tablesFingerprint string   // the serialized rules, as repairTables last wrote them
	localAddrsChanged bool     // the tables need a rewrite with the new addresses
	uplinks           []string // virtualUplinks at the time the tables were last written
}

func openHost(c Config) (*host, error) {
	s, err := openHandleWithNFT(c.HostNetns)
	if err != nil {
		return nil, err
	}
	return &host{nsHandle: s, sysctlWriter: newSysctlWriter(c.Log), instance: c.Name, boundaries: newBoundaries(c)}, nil
}

func (h *host) forwarding() forwarding { return forwarding{h.nsHandle, h.instance} }
func (h *host) firewall() firewall     { return firewall{h.nsHandle, h.instance, h.boundaries} }

// installFilter creates the host's nftables tables. Call it before enabling forwarding, so that the host never forwards
// without a packet filter.
func (h *host) installFilter(j *journal) (err error) {
	h.journal = j
	if h.uplinks, err = virtualUplinks(h.nsHandle); err != nil {
		return err
	}
	if err := h.refreshLocalAddrs(); err != nil {
		return err
	}
	if err := h.forwarding().recordOriginalState(j, h.boundaries, h.uplinks); err != nil {
		return err
	}

	h.originalSysctls = j.Sysctls
	if err := h.setTables(h.originalSysctls, h.uplinks); err != nil {
		return fmt.Errorf("this machine does not forward for the cluster, because strangers cannot be kept out: %w", err)
	}

	// An earlier Delete may have left a guard table to filter forwarded packets. Our own filter now replaces it.
	for _, b := range h.boundaries {
		if err := h.forwarding().takeOverGuard(j, b.isIPv6()); err != nil {
			return err
		}
	}
	return nil
}

// connectToLAN connects the host to the nodes' bridge with a veth pair, and assigns the host's addresses.
func (h *host) connectToLAN(ctx context.Context, l *lan) error {
	name := HostLinkName(h.instance)
	existing, err := h.findLink(name)
	if err != nil {
		return err
	}

	port, err := l.findLink(hostBridgePort)
	if err != nil {
		return err
	}
	// Refuse to reuse an interface that lacks our alias. But if our bridge has a port for the host, the interface is ours,
	// and minato crashed before it set the alias.
	if existing != nil && existing.Attrs().Alias != ownerMark(h.instance) && port == nil {
		return fmt.Errorf("link %s does not belong to instance %s; remove it, or choose another --name", name, h.instance)
	}

	link, err := l.connectPort(ctx, hostBridgePort, h.nsHandle, name, h.boundaries[0].HostAddr, true)
	if err != nil {
		return err
	}

	if link.Attrs().Alias != ownerMark(h.instance) {
		if err := h.LinkSetAlias(link, ownerMark(h.instance)); err != nil {
			return fmt.Errorf("mark %s: %w", name, err)
		}
	}

	addrs, err := h.listAddrs(link) // keep the addresses that the user has added
	if err != nil {
		return err
	}

	for _, b := range h.boundaries {
		if own := b.hostLinkAddr(); !slices.Contains(addrs, own) {
			addrs = append(addrs, own)
		}
		if b.isIPv6() {
			if err := h.setSysctls(h.ns, ipv6LinkSysctls(name)); err != nil {
				return err
			}
		}
	}

	if err := h.setAddresses(link, addrs); err != nil {
		return err
	}

	// Another program may have deleted the route to the nodes' subnet.
	for _, b := range h.boundaries {
		err = errors.Join(err, h.restoreSubnetRoute(link, b.hostLinkAddr()))
	}
	return err
}

func (h *host) setHostNodeRoutes() error {
	var routes []netlink.Route
	for _, b := range h.boundaries {
		routes = append(routes, b.hostNodeRoutes(h.instance)...)
	}
	return h.setRoutes(routes, h.isOwnRoute)
}

// enableForwarding sets the routes of the host, turns forwarding on and opens its firewall for the nodes.
func (h *host) enableForwarding() ([]Notice, error) {
	if err := errors.Join(h.setHostNodeRoutes(), h.repairIPRules()); err != nil {
		return nil, err
	}
	if err := h.setSysctls(h.ns, forwardingSysctls(h.boundaries, h.originalSysctls)); err != nil {
		return nil, err
	}
	return h.firewall().allowClusterTraffic()
}

// routeMetric is unique per instance, so that instances with the same ranges keep separate routes.
func routeMetric(instance string) int {
	return 1_000_000 + int(crc32.ChecksumIEEE([]byte(instance))%1_000_000)
}

// hostNodeRouteMetric is the route metric of an instance whose node is the host. It is lower than any routeMetric, so
// that another instance's unreachable routes for the same range cannot override the routes to Services.
func hostNodeRouteMetric(instance string) int { return routeMetric(instance) - 999_999 }

func (h *host) isOwnRoute(r netlink.Route) bool {
	return r.Priority == routeMetric(h.instance) || r.Priority == hostNodeRouteMetric(h.instance)
}

// restore undoes all changes to the host, even after an incomplete Up. It keeps the packet filter if it cannot restore
// the forwarding sysctls.
func (h *host) restore(j *journal) ([]Notice, error) {
	err := errors.Join(h.deleteLinks(), h.removeDataPath(j), h.firewall().removeRules(), h.setRoutes(nil, h.isOwnRoute),
		h.removeIPRules())
	notices, failed := h.forwarding().restore(j)
	if failed != nil {
		return nil, errors.Join(err, failed)
	}
	return notices, errors.Join(err, h.deleteTables(TableName(h.instance)))
}

// deleteLinks deletes the instance's interfaces on the host, which it recognizes by their alias.
func (h *host) deleteLinks() error {
	links, err := h.listLinks()
	for _, l := range links {
		if l.Attrs().Alias == ownerMark(h.instance) {
			err = errors.Join(err, h.deleteLink(l.Attrs().Name))
		}
	}
	return err
}

// repairHostLink restores the host's link into the LAN, if there is a LAN.
func (n *Network) repairHostLink(ctx context.Context) ([]HostProblem, error) {
	if n.lan == nil {
		return nil, nil
	}
	return nil, n.host.connectToLAN(ctx, n.lan)
}

// repairRoutes restores the routes of the host, and those to the pods of a Host node.
func (n *Network) repairRoutes() error {
	err := n.host.setHostNodeRoutes()
	for _, node := range n.nodes {
		if node.IsHost {
			node.mu.Lock()
			err = errors.Join(err, node.repairPodRoutes())
			node.mu.Unlock()
		}
	}
	return err
}

func (n *Network) repairHostPorts() (err error) {
	for _, node := range n.nodes {
		if node.IsHost {
			node.mu.Lock()
			err = node.ports.repair()
			node.mu.Unlock()
		}
	}
	return err
}

// repairFilter recreates the host's table if it was deleted. A firewall may delete all tables when it reloads, and the
// host would still forward. It also rewrites the table when the uplinks or the local addresses have changed.
func (h *host) repairFilter() error {
	outside, err := virtualUplinks(h.nsHandle)
	if err != nil {
		return err
	}
	if err := h.refreshLocalAddrs(); err != nil {
		return err
	}

	filtered, err := h.hasTables()
	if err != nil || (filtered && !h.localAddrsChanged && slices.Equal(outside, h.uplinks)) {
		return err
	}

	h.log.Info("recreating the packet filter of the host", "existed", filtered, "uplinks", outside)
	if err := h.setTables(h.originalSysctls, outside); err != nil {
		return err
	}

	h.uplinks = outside
	return nil
}

// repairTables rewrites the host's tables when their rules have changed, as after `nft flush table`.
func (h *host) repairTables() error {
	now, err := h.readTablesFingerprint()
	if err != nil || (now != "" && now == h.tablesFingerprint) {
		return err
	}
	if err := h.setTables(h.originalSysctls, h.uplinks); err != nil {
		return err
	}
	h.tablesFingerprint, err = h.readTablesFingerprint()
	return err
}

// readTablesFingerprint serializes the rules in the host's tables, to detect changes. It returns "" if a table was
// loaded from a saved ruleset instead of written by minato.
func (h *host) readTablesFingerprint() (all string, err error) {
	for _, b := range h.boundaries {
		rules, err := h.nft.Rules(b.nftFamily(), TableName(h.instance), "")
		if err != nil || rulesAreFromSavedCopy(rules) {
			return "", err
		}
		all += rulesFingerprint(rules)
	}
	return all, nil
}

// rulesFingerprint serializes rules without their counters.
func rulesFingerprint(rules []nfnl.Rule) string {
	var all []byte
	for _, r := range rules {
		all = append(all, r.Chain...)
		for _, e := range r.Exprs {
			if e.Name != "counter" {
				all = append(all, e.Data...)
			}
		}
	}
	return string(all)
}
