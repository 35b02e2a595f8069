package lan

import (
	"errors"
	"net/netip"
)

// outbox collects the packets for each link, so that they can be sent without holding Speaker.mu.
type outbox map[*linkTransport][]outgoing

type outgoing struct {
	addr    netip.Addr
	isProbe bool // otherwise it is an announcement
}

func (o outbox) addAnnouncement(links []*activeLink, addr netip.Addr) {
	o.add(links, outgoing{addr: addr})
}

// addProbe reports whether any of the links can send the probe.
func (o outbox) addProbe(links []*activeLink, addr netip.Addr) bool {
	return o.add(links, outgoing{addr: addr, isProbe: true})
}

func (o outbox) add(links []*activeLink, packet outgoing) (added bool) {
	for _, link := range links {
		if link.transport != nil {
			o[link.transport] = append(o[link.transport], packet)
			added = true
		}
	}
	return added
}

// send sends all packets. An interface that fails is reopened. An error is returned only if every interface has failed.
func (o outbox) send() (err error) {
	anySucceeded := false
	for transport, packets := range o {
		if linkErr := sendAll(transport, packets); linkErr != nil {
			transport.closeWithError(linkErr)
			err = errors.Join(err, linkErr)
		} else {
			anySucceeded = true
		}
	}

	if anySucceeded {
		return nil
	}
	return err
}

// sendAll sends packets on one link, and stops at the first error.
func sendAll(transport Transport, packets []outgoing) error {
	for _, packet := range packets {
		send := transport.Announce
		if packet.isProbe {
			send = transport.Probe
		}
		if err := send(packet.addr); err != nil {
			return err
		}
	}
	return nil
}
