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

// maxLinks keeps a message within the smallest MTU of IPv6.
const maxLinks = 900

// linkReport is the links of a node, also as a message has them. It is zero while none is down.
type linkReport struct {
	text  string
	links *model.LANInterfaces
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
		if text, _ := json.Marshal(links); len(text) <= maxLinks { // these types cannot fail
			return string(text)
		}
	}
}

// update returns the report with the text of a message. The same text keeps its pointer, and so changes no snapshot.
func (r linkReport) update(text string) linkReport {
	if text != r.text {
		r = (linkReport{text: text})
		if json.Unmarshal([]byte(text), &r.links) != nil {
			r.links = nil
		}
	}
	return r
}

// ownLinks reports the loss of a carrier at once, and its return late. So a loose cable does not move addresses back
// and forth.
type ownLinks struct {
	links    model.LANInterfaces
	returned map[string]returnedLink // by name
	report   linkReport
	outdated bool // links have changed since report
}

type returnedLink struct {
	down  model.LANInterface
	until time.Time
}

func (o *ownLinks) set(links model.LANInterfaces, now time.Time) {
	if o.returned == nil {
		o.returned = map[string]returnedLink{}
	}
	for _, l := range o.links {
		if l.Down {
			o.returned[l.Name] = returnedLink{l, now.Add(hold)}
		}
	}
	o.links = links
	o.outdated = true
}

func (o *ownLinks) at(now time.Time) linkReport {
	held := len(o.returned)
	maps.DeleteFunc(o.returned, func(_ string, r returnedLink) bool { return !now.Before(r.until) })
	if o.outdated || len(o.returned) < held {
		links := slices.Clone(o.links)
		for i, l := range links {
			if r, ok := o.returned[l.Name]; ok {
				links[i] = r.down
			}
		}
		o.report = o.report.update(encodeLinks(links))
		o.outdated = false
	}
	return o.report
}

// SetLinks tells the other agents about the links of this node, if one of them is down.
func (h *Heartbeat) SetLinks(links model.LANInterfaces) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.links.set(links, h.now())
}

// addLinks adds the links to the peers. This agent reports its own only if it hears others, and all of them read
// links: an older agent would not take over its share of the addresses. The mutex is held.
func (h *Heartbeat) addLinks(peers []model.Peer) {
	heard := 0
	readers := 0
	self := 0
	for i, p := range peers {
		switch {
		case p.NodeName == h.cfg.Self.Name:
			self = i
		case p.State < model.PeerDead:
			peers[i].Interfaces = h.heardLinks[p.NodeName].links
			heard++
			if readsLinks(h.guard(p.NodeName).number) {
				readers++
			}
		}
	}

	h.sentLinks = (linkReport{})
	if heard > 0 && readers == heard {
		h.sentLinks = h.links.at(h.now())
	}
	peers[self].Interfaces = h.sentLinks.links
}
