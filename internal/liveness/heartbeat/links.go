package heartbeat

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// maxLinkReportLen limits an encoded linkReport, in bytes, so that a heartbeat fits into the minimum MTU of IPv6.
const maxLinkReportLen = 900

// linkReport holds a node's interfaces, both decoded and in the encoding that heartbeats carry. A node without
// interfaces has the zero linkReport.
type linkReport struct {
	encoded string
	links   *model.LANInterfaces
}

// encodeLinks encodes the interfaces as JSON, or returns "" if there are none. If the result would exceed
// maxLinkReportLen, the least important interfaces are omitted.
func encodeLinks(links model.LANInterfaces) string {
	if len(links) == 0 {
		return ""
	}

	// The relevant interfaces are those in a subnet that has a down interface. A working one among them tells the peers
	// that this node can still announce in that subnet.
	var downNetworks []netip.Prefix
	for _, link := range links {
		if link.Down {
			downNetworks = append(downNetworks, link.Networks...)
		}
	}
	overlapsDownNetwork := func(network netip.Prefix) bool { return slices.ContainsFunc(downNetworks, network.Overlaps) }
	isRelevant := func(link model.LANInterface) bool { return slices.ContainsFunc(link.Networks, overlapsDownNetwork) }

	// Sort by importance: relevant before irrelevant, then working before down. Dropping from the end then never makes a
	// working subnet appear to be down.
	links = slices.SortedStableFunc(slices.Values(links), func(a, b model.LANInterface) int {
		return cmp.Or(model.CompareBool(isRelevant(b), isRelevant(a)), model.CompareBool(a.Down, b.Down))
	})
	for {
		encoded, _ := json.Marshal(links) // cannot fail for these types
		if len(encoded) <= maxLinkReportLen {
			return string(encoded)
		}
		links = links[:len(links)-1]
	}
}

// anyInterface replaces the name of an interface that no L2Advertisement lists. No real interface can have this name.
const anyInterface = "of the LAN"

// linksForPools reduces a node's interfaces to what matters for an election. Most nodes then have the same.
func linksForPools(links *model.LANInterfaces, lb *model.LoadBalancing) (relevant model.LANInterfaces) {
	if links == nil || lb == nil {
		return nil
	}

	for _, link := range *links {
		reduced := model.LANInterface{Name: anyInterface, Down: link.Down}
		for _, network := range link.Networks {
			overlaps := func(pool model.Pool) bool {
				return slices.ContainsFunc(pool.Ranges, model.RangeFromPrefix(network).Overlaps)
			}
			if slices.ContainsFunc(lb.Pools, overlaps) {
				reduced.Networks = append(reduced.Networks, network)
			}
		}

		listsLink := func(ad model.L2Advertisement) bool { return slices.Contains(ad.Interfaces, link.Name) }
		for _, pool := range lb.Pools {
			if slices.ContainsFunc(pool.L2Advertisements, listsLink) {
				reduced.Name = link.Name
			}
		}

		if reduced.Name != anyInterface || len(reduced.Networks) > 0 {
			relevant = append(relevant, reduced)
		}
	}
	return relevant
}

// decodeIfChanged returns the linkReport for encoded. If that is the same as r's, it returns r itself, because a new
// links pointer would count as a change and trigger a new snapshot.
func (r linkReport) decodeIfChanged(encoded string) linkReport {
	if encoded == r.encoded {
		return r
	}

	r = linkReport{encoded: encoded}
	if err := json.Unmarshal([]byte(encoded), &r.links); err != nil {
		r.links = nil
	}
	return r
}

// linkDebouncer builds the link report for this node. It reports a lost carrier immediately, but a restored one only
// after recoveryDelay, so that a loose cable does not move addresses back and forth.
type linkDebouncer struct {
	links        model.LANInterfaces
	recentlyDown map[string]recentlyDownLink // keyed by interface name
	report       linkReport
	reportStale  bool // report must be rebuilt
}

// recentlyDownLink is an interface that is still reported as down, although it may have come back.
type recentlyDownLink struct {
	state     model.LANInterface // the interface's state while it was down
	expiresAt time.Time
}

// setLinks records the current interfaces. An interface that was down before this call is still reported as down for
// recoveryDelay.
func (d *linkDebouncer) setLinks(links model.LANInterfaces, now time.Time) {
	if d.recentlyDown == nil {
		d.recentlyDown = map[string]recentlyDownLink{}
	}
	for _, link := range d.links {
		if link.Down {
			d.recentlyDown[link.Name] = recentlyDownLink{state: link, expiresAt: now.Add(recoveryDelay)}
		}
	}

	d.links = links
	d.reportStale = true
}

// currentReport returns the link report to send. It is rebuilt only if the interfaces have changed, or an interface's
// recoveryDelay has ended.
func (d *linkDebouncer) currentReport(now time.Time) linkReport {
	numHeld := len(d.recentlyDown)
	maps.DeleteFunc(d.recentlyDown, func(_ string, held recentlyDownLink) bool { return !now.Before(held.expiresAt) })
	anyExpired := len(d.recentlyDown) < numHeld
	if !d.reportStale && !anyExpired {
		return d.report
	}

	// Keep reporting the recently down interfaces as down.
	links := slices.Clone(d.links)
	for i, link := range links {
		if held, ok := d.recentlyDown[link.Name]; ok {
			links[i] = held.state
		}
	}

	d.report = d.report.decodeIfChanged(encodeLinks(links))
	d.reportStale = false
	return d.report
}

// SetLinks sets the state of this node's interfaces, which heartbeats include.
func (h *Heartbeat) SetLinks(links model.LANInterfaces) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.localLinks.setLinks(links, h.now())
}

// fillInterfaces sets the Interfaces of every live peer from its last report. The caller must hold h.mu.
func (h *Heartbeat) fillInterfaces(peers []model.Peer) {
	var selfIndex int
	var hearsOthers bool
	for i, peer := range peers {
		switch {
		case peer.NodeName == h.cfg.Self.Name:
			selfIndex = i
		case peer.State < model.PeerDead:
			peers[i].Interfaces = h.peerLinks[peer.NodeName].links
			hearsOthers = true
		}
	}

	// Go by this node's interfaces only if other agents learn them too. Otherwise this node would give up addresses that
	// no other node takes over.
	if hearsOthers {
		peers[selfIndex].Interfaces = h.sentLinks.links
	}
}
