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

// maxLinksLen keeps a message within the smallest MTU of IPv6.
const maxLinksLen = 900

// linkReport is the links of a node, also as a message has them. It is zero while none is down.
type linkReport struct {
	encoded string
	links   *model.LANInterfaces
}

// encodeLinks leaves out the links that do not fit, in an order that makes no working network look unplugged.
func encodeLinks(links model.LANInterfaces) string {
	if !slices.ContainsFunc(links, func(l model.LANInterface) bool { return l.Down }) {
		return ""
	}

	var lost []netip.Prefix
	for _, l := range links {
		if l.Down {
			lost = append(lost, l.Networks...)
		}
	}

	matters := func(l model.LANInterface) bool {
		return slices.ContainsFunc(l.Networks, func(n netip.Prefix) bool { return slices.ContainsFunc(lost, n.Overlaps) })
	}

	links = slices.SortedStableFunc(slices.Values(links), func(a, b model.LANInterface) int {
		return cmp.Or(model.CompareBool(matters(b), matters(a)), model.CompareBool(a.Down, b.Down))
	})

	for ; ; links = links[:len(links)-1] {
		if text, _ := json.Marshal(links); len(text) <= maxLinksLen { // these types cannot fail
			return string(text)
		}
	}
}

// withEncoded returns the report with the text of a message. The same text keeps its pointer, and so changes no snapshot.
func (r linkReport) withEncoded(text string) linkReport {
	if text != r.encoded {
		r = (linkReport{encoded: text})
		if json.Unmarshal([]byte(text), &r.links) != nil {
			r.links = nil
		}
	}
	return r
}

// linkDebouncer reports the loss of a carrier at once, and its return late. So a loose cable does not move addresses back
// and forth.
type linkDebouncer struct {
	links       model.LANInterfaces
	heldDown    map[string]heldLink // by name
	report      linkReport
	reportStale bool // links have changed since report
}

type heldLink struct {
	state     model.LANInterface
	expiresAt time.Time
}

func (o *linkDebouncer) setLinks(links model.LANInterfaces, now time.Time) {
	if o.heldDown == nil {
		o.heldDown = map[string]heldLink{}
	}
	for _, l := range o.links {
		if l.Down {
			o.heldDown[l.Name] = heldLink{l, now.Add(recoveryDelay)}
		}
	}
	o.links = links
	o.reportStale = true
}

func (o *linkDebouncer) currentReport(now time.Time) linkReport {
	held := len(o.heldDown)
	maps.DeleteFunc(o.heldDown, func(_ string, r heldLink) bool { return !now.Before(r.expiresAt) })
	if o.reportStale || len(o.heldDown) < held {
		links := slices.Clone(o.links)
		for i, l := range links {
			if r, ok := o.heldDown[l.Name]; ok {
				links[i] = r.state
			}
		}
		o.report = o.report.withEncoded(encodeLinks(links))
		o.reportStale = false
	}
	return o.report
}

// SetLinks tells the other agents about the links of this node, if one of them is down.
func (h *Heartbeat) SetLinks(links model.LANInterfaces) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.localLinks.setLinks(links, h.now())
}

// fillInterfaces adds the links to the peers. This agent reports its own only if it hears others, and all of them read
// links: an older agent would not take over its share of the addresses. The mutex is held.
func (h *Heartbeat) fillInterfaces(peers []model.Peer) {
	heard := 0
	readers := 0
	self := 0
	for i, p := range peers {
		switch {
		case p.NodeName == h.cfg.Self.Name:
			self = i
		case p.State < model.PeerDead:
			peers[i].Interfaces = h.peerLinks[p.NodeName].links
			heard++
			if supportsLinks(h.replayGuardFor(p.NodeName).number) {
				readers++
			}
		}
	}

	h.sentLinks = (linkReport{})
	if heard > 0 && readers == heard {
		h.sentLinks = h.localLinks.currentReport(h.now())
	}
	peers[self].Interfaces = h.sentLinks.links
}
