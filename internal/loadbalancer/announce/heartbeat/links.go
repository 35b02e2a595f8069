package heartbeat

import (
	"encoding/json"
	"slices"
	"time"

	"minato/internal/model"
)

// maxLinks keeps a message within the smallest MTU of IPv6.
const maxLinks = 900

// linkReport is the links of a node, also as a message has them. It is zero while none is down.
type linkReport struct {
	text  string
	links *model.LANLinks
}

// reportLinks puts the links first that are down and have a network, and leaves out those that do not fit.
func reportLinks(links model.LANLinks) linkReport {
	if !slices.ContainsFunc(links, func(l model.LANLink) bool { return l.Down }) {
		return linkReport{}
	}
	links = slices.Clone(links)
	slices.SortStableFunc(links, func(a, b model.LANLink) int {
		return model.CompareBool(b.Down && b.Networks != nil, a.Down && a.Networks != nil)
	})
	for ; ; links = links[:len(links)-1] {
		if text, _ := json.Marshal(links); len(text) <= maxLinks { // these types cannot fail
			return linkReport{string(text), &links}
		}
	}
}

// update returns the report with the text of a message. The same text keeps its pointer, and so changes no snapshot.
func (r linkReport) update(text string) linkReport {
	if text != r.text {
		if r = (linkReport{text: text}); json.Unmarshal([]byte(text), &r.links) != nil {
			r.links = nil
		}
	}
	return r
}

func (r linkReport) isDown(name string) bool {
	return r.links != nil && slices.ContainsFunc(*r.links, func(l model.LANLink) bool { return l.Down && l.Name == name })
}

// ownLinks reports the loss of a carrier at once, and other changes late. So a loose cable does not move addresses
// back and forth.
type ownLinks struct {
	current, next linkReport
	due           time.Time // of next
}

func (o *ownLinks) set(links model.LANLinks, now time.Time) {
	o.next, o.due = reportLinks(links), now.Add(hold)
	if slices.ContainsFunc(links, func(l model.LANLink) bool { return l.Down && !o.current.isDown(l.Name) }) {
		o.current = o.next
	}
}

func (o *ownLinks) at(now time.Time) linkReport {
	if !now.Before(o.due) {
		o.current = o.next
	}
	return o.current
}

// SetLinks tells the other agents about the links of this node, if one of them is down.
func (h *Heartbeat) SetLinks(links model.LANLinks) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.links.set(links, h.now())
}

// addLinks adds the links to the peers. This agent reports its own only if it hears others, and all of them read
// links: an older agent would not take over its share of the addresses. The mutex is held.
func (h *Heartbeat) addLinks(peers []model.Peer) {
	heard, readers, self := 0, 0, 0
	for i, p := range peers {
		switch {
		case p.NodeName == h.cfg.Self.Name:
			self = i
		case p.State < model.PeerSilent:
			peers[i].Links = h.heardLinks[p.NodeName].links
			if heard++; readsLinks(h.guard(p.NodeName).number) {
				readers++
			}
		}
	}
	if h.sentLinks = (linkReport{}); heard > 0 && readers == heard {
		h.sentLinks = h.links.at(h.now())
	}
	peers[self].Links = h.sentLinks.links
}
