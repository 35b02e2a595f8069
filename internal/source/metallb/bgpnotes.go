package metallb

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// This file generates the notes about BGP settings that are valid, but have no effect in combination with other
// objects.

// noteNoEffect adds a note that a part of an object has no effect. For a ConfigMap entry, the note includes the line.
func (c *Configuration) noteNoEffect(o *BGPObject, format string, v ...any) {
	if o.line > 0 {
		format = fmt.Sprintf("line %d: %s", o.line, format)
	}
	c.addNotef(o.ref, model.NotServed, format, v...)
}

// noteAdvertisementPeers adds notes if an advertisement names unknown peers, or sets fields that do not apply to any of
// its peers.
func (c *Configuration) noteAdvertisementPeers(o *BGPObject) {
	a := &o.advertisement
	var hasIBGP, hasEBGP bool
	for i := range c.bgp.resolvedPeers {
		p := &c.bgp.resolvedPeers[i]
		if a.AppliesToPeer(p.Name) {
			hasIBGP = hasIBGP || p.Session.IsIBGP()
			hasEBGP = hasEBGP || !p.Session.IsIBGP()
		}
	}

	exists := func(name string) bool { return c.bgp.peerNames[name] }
	missing := slices.DeleteFunc(slices.Clone(a.Peers), exists)
	if len(missing) > 0 {
		c.noteNoEffect(o, "spec.peers: there is no valid BGPPeer %s", quoteFirstNames(missing))
	}
	if a.LocalPref != 0 && hasEBGP && !hasIBGP {
		c.noteNoEffect(o, "spec.localPref has no effect, because it is for iBGP, and all peers of "+
			"this advertisement are eBGP")
	}
	if a.ASPathPrependCount != 0 && hasIBGP && !hasEBGP {
		c.noteNoEffect(o, "spec.asPathPrepend has no effect, because it is for eBGP, and all peers "+
			"of this advertisement are iBGP")
	}
}

// noteIfNoNodeSelected adds a note if a peer's node selectors match no node. It does nothing unless all nodes are
// known.
func (c *Configuration) noteIfNoNodeSelected(o *BGPObject, objs *Objects) {
	if len(o.peer.Nodes) == 0 || objs.LocalNodeOnly || len(objs.Nodes) == 0 {
		return
	}
	for _, n := range objs.Nodes {
		if o.peer.Nodes.Match(n.Labels) {
			return
		}
	}
	c.noteNoEffect(o, "spec.nodeSelectors select no node, so this peer has no session")
}

// noteUnusedMinimumTTL adds a note if a BFD profile sets minimumTtl, but only directly connected peers use the profile.
func (c *Configuration) noteUnusedMinimumTTL(o *BGPObject) {
	var hasDirectPeer, hasMultiHopPeer bool
	for _, p := range c.bgp.resolvedPeers {
		if p.BFD == &o.profile {
			if p.Session.MultiHop || p.Session.IsIBGP() {
				hasMultiHopPeer = true
			} else {
				hasDirectPeer = true
			}
		}
	}
	if o.profile.MinimumTTL != defaultMinimumTTL && hasDirectPeer && !hasMultiHopPeer {
		c.noteNoEffect(o, "spec.minimumTtl has no effect, because no peer of this profile has "+
			"spec.ebgpMultiHop")
	}
}

// attachAdvertisements appends each BGP advertisement to the pools that it selects, and adds notes about advertisements
// and pools that have no effect. selects reports whether an advertisement selects the pool with the given index.
func (c *Configuration) attachAdvertisements(advertisements []*BGPObject, pools []model.Pool,
	selects func(a *advertisementConfig, pool int) bool,
	nodes map[model.ObjectName]*model.Node) {
	for _, o := range advertisements {
		c.noteAdvertisementPeers(o)

		a := &o.advertisement
		var selectsAnyPool bool
		var aggregateNote, conflictNote string // the first warning of each kind
		for i := range pools {
			if !selects(a, i) {
				continue
			}
			p := &pools[i]
			if aggregateNote == "" {
				aggregateNote = describeWideAggregate(&a.BGPAdvertisement, p)
			}
			if conflictNote == "" {
				conflictNote = c.describeConflict(&a.BGPAdvertisement, p, nodes)
			}
			p.BGPAdvertisements = append(p.BGPAdvertisements, a.BGPAdvertisement)
			selectsAnyPool = true
		}

		if !selectsAnyPool && len(a.pools) > 0 {
			c.noteNoEffect(o, "this advertisement has no effect, because there is no valid IPAddressPool %s",
				quoteFirstNames(a.pools))
		} else if !selectsAnyPool {
			c.noteNoEffect(o, "this advertisement has no effect, because it selects no IPAddressPool")
		}

		for _, text := range []string{aggregateNote, conflictNote} {
			if text != "" {
				c.noteNoEffect(o, "%s", text)
			}
		}
	}

	for i := range pools {
		c.noteUnadvertised(&pools[i])
	}
}

// describeWideAggregate returns a warning if the advertisement's aggregated route would cover addresses outside a range
// of pool p, such as a /24 route for a /26 range. Otherwise it returns "".
func describeWideAggregate(a *model.BGPAdvertisement, p *model.Pool) string {
	for _, r := range p.Ranges {
		field := "spec.aggregationLength"
		length := a.AggregationLengthV4
		if r.First.Is6() {
			field = "spec.aggregationLengthV6"
			length = a.AggregationLengthV6
		}
		if length >= r.First.BitLen() {
			// A host route (/32 or /128) always fits into the range.
			continue
		}

		// Every aggregated route stays inside the range only if the first and the last one do.
		firstAggregate := model.RangeFromPrefix(netip.PrefixFrom(r.First, length))
		lastAggregate := model.RangeFromPrefix(netip.PrefixFrom(r.Last, length))
		if firstAggregate.First != r.First || lastAggregate.Last != r.Last {
			return fmt.Sprintf("%s: a route of length %d would reach beyond %s of pool %q, so longer prefixes are "+
				"advertised there", field, length, r, p.Name)
		}
	}
	return ""
}

// describeConflict returns a warning if another advertisement of pool p announces the same routes as a, but with a
// different local preference or AS path. Otherwise it returns "". As in MetalLB, advertisements with Service selectors
// are not compared.
func (c *Configuration) describeConflict(a *model.BGPAdvertisement, p *model.Pool,
	nodes map[model.ObjectName]*model.Node) string {
	advertisingNodes := sync.OnceValue(func() []*model.Node { return selectedNodes(nodes, a.Nodes) })
	for i := range p.BGPAdvertisements {
		b := &p.BGPAdvertisements[i]
		sameAttributes := a.LocalPref == b.LocalPref && a.ASPathPrependCount == b.ASPathPrependCount
		selectsServices := len(a.Services) > 0 || len(b.Services) > 0
		if sameAttributes || selectsServices {
			continue
		}

		// Two advertisements of a pool announce the same routes if they aggregate to the same prefix length.
		sameRoutes := (a.AggregationLengthV4 == b.AggregationLengthV4 && p.HasFamily(false)) ||
			(a.AggregationLengthV6 == b.AggregationLengthV6 && p.HasFamily(true))
		if !sameRoutes {
			continue
		}

		// There is no conflict unless some node sends both advertisements.
		hasNodeSelectors := len(a.Nodes) > 0 || len(b.Nodes) > 0
		if hasNodeSelectors && !selectsAny(b.Nodes, advertisingNodes()) {
			continue
		}

		// The local preference is sent only to iBGP peers, and the AS path is prepended only for eBGP peers.
		for _, peer := range c.bgp.resolvedPeers {
			field := "spec.asPathPrepend"
			differs := a.ASPathPrependCount != b.ASPathPrependCount
			if peer.Session.IsIBGP() {
				field = "spec.localPref"
				differs = a.LocalPref != b.LocalPref
			}
			if differs && a.AppliesToPeer(peer.Name) && b.AppliesToPeer(peer.Name) {
				return fmt.Sprintf("%s differs from that of the advertisement %q for the same routes of pool %q to peer "+
					"%q, so the higher value is used", field, b.Name, p.Name, peer.Name)
			}
		}
	}
	return ""
}

// noteUnadvertised adds a note if no advertisement selects a pool, or if its addresses reach no BGP peer.
func (c *Configuration) noteUnadvertised(p *model.Pool) {
	if len(p.BGPAdvertisements) == 0 {
		if p.Object.Kind != "ConfigMap" && len(p.L2Advertisements) == 0 {
			c.addNotef(p.Object, model.NotAdvertised, "no L2Advertisement or BGPAdvertisement selects this pool, so no node "+
				"announces its addresses; create one (an empty spec selects all pools)")
		}
		return
	}

	reachesPeer := func(ipv6 bool) bool {
		return slices.ContainsFunc(c.bgp.resolvedPeers, func(peer model.BGPPeer) bool {
			return peer.Session.CarriesFamily(ipv6) &&
				slices.ContainsFunc(p.BGPAdvertisements, func(a model.BGPAdvertisement) bool { return a.AppliesToPeer(peer.Name) })
		})
	}

	// Use the more severe reason if no L2Advertisement announces the pool either, because it is then unreachable.
	reason := model.NotServed
	if p.IsBGPOnly() {
		reason = model.NotAdvertised
	}

	const familyFormat = "the %[1]s addresses of pool %[2]q are not advertised by BGP, because none of " +
		"its peers has an %[1]s address or dualStackAddressFamily"
	const ipv4, ipv6 = false, true
	reachesIPv4Peer, reachesIPv6Peer := reachesPeer(ipv4), reachesPeer(ipv6)
	switch {
	case !reachesIPv4Peer && !reachesIPv6Peer:
		c.addNotef(p.Object, reason, "pool %q is not advertised by BGP, because its advertisements have no usable peer; "+
			"create or correct one", p.Name)
	case !reachesIPv4Peer && p.HasFamily(ipv4):
		c.addNotef(p.Object, reason, familyFormat, "IPv4", p.Name)
	case !reachesIPv6Peer && p.HasFamily(ipv6):
		c.addNotef(p.Object, reason, familyFormat, "IPv6", p.Name)
	}
}

// quoteFirstNames formats names for a message. It quotes each name and truncates long lists.
func quoteFirstNames(names []string) string {
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, fmt.Sprintf("%.60q", name))
	}
	return strings.Join(plural.Truncate(quoted, 5), ", ")
}
