//go:build linux

package bgp

import (
	"encoding/binary"
	"errors"
	"math"
	"net/netip"
	"slices"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"
)

const (
	defaultLocalPref          = 100 // as in routers
	communityGracefulShutdown = uint32(packet.COMMUNITY_PLANNED_SHUT)
	// updateOverhead is enough for the header of an UPDATE, and for the longest attribute with a next hop.
	updateOverhead = packet.BGP_HEADER_LENGTH + 4 + 41
)

var errTooManyCommunities = errors.New("their communities do not fit into a message")

func packUint32s(numbers []uint32) string {
	var b []byte
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint32(b, n)
	}
	return string(b)
}

func unpackUint32s(packed string) (numbers []uint32) {
	for b := range slices.Chunk([]byte(packed), 4) {
		numbers = append(numbers, binary.BigEndian.Uint32(b))
	}
	return numbers
}

func familyOf(ipv6 bool) packet.Family {
	if ipv6 {
		return packet.RF_IPv6_UC
	}
	return packet.RF_IPv4_UC
}

// twoOctetASN is an AS number for a field of two bytes (RFC 6793).
func twoOctetASN(asn uint32) uint16 {
	if asn > math.MaxUint16 {
		return packet.AS_TRANS
	}
	return uint16(asn)
}

// pathAttributes returns all attributes but the next hop.
func (t *sessionParams) pathAttributes(a routeAttrs) []packet.PathAttributeInterface {
	all := []packet.PathAttributeInterface{packet.NewPathAttributeOrigin(packet.BGP_ORIGIN_ATTR_TYPE_IGP)}
	var path []packet.AsPathParamInterface
	long := packet.NewAs4PathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, slices.Repeat([]uint32{t.localASN}, 1+a.prepend))
	switch {
	case t.ibgp:
		preference := a.localPref
		if a.draining {
			preference = 0
		} else if preference == 0 {
			preference = defaultLocalPref
		}
		all = append(all, packet.NewPathAttributeLocalPref(preference))
	case t.fourOctetASNs:
		path = append(path, long)
	default:
		short := slices.Repeat([]uint16{twoOctetASN(t.localASN)}, 1+a.prepend)
		path = append(path, packet.NewAsPathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, short))
		if t.localASN > math.MaxUint16 {
			all = append(all, packet.NewPathAttributeAs4Path([]*packet.As4PathParam{long}))
		}
	}

	all = append(all, packet.NewPathAttributeAsPath(path))
	communities := unpackUint32s(a.communities)
	if a.draining && !slices.Contains(communities, communityGracefulShutdown) {
		communities = append(communities, communityGracefulShutdown)
	}
	if len(communities) > 0 {
		all = append(all, packet.NewPathAttributeCommunities(communities))
	}

	var large []*packet.LargeCommunity
	for c := range slices.Chunk(unpackUint32s(a.largeCommunities), 3) {
		large = append(large, packet.NewLargeCommunity(c[0], c[1], c[2]))
	}

	if len(large) > 0 {
		all = append(all, packet.NewPathAttributeLargeCommunities(large))
	}
	return all
}

// buildAdvertisements returns the messages that advertise prefixes of one family with the same attributes. The error says why
// the peer cannot have these routes.
func (t *sessionParams) buildAdvertisements(prefixes []netip.Prefix, a routeAttrs) ([]*packet.BGPMessage, error) {
	ipv6 := prefixes[0].Addr().Is6()
	hops, err := t.nextHops(ipv6)
	if err != nil {
		return nil, err
	}

	common := t.pathAttributes(a)
	size := 0
	for _, attribute := range common {
		size += attribute.Len()
	}

	return splitIntoUpdates(prefixes, size, func(nlri []packet.PathNLRI) (*packet.BGPMessage, error) {
		var hop packet.PathAttributeInterface
		if hops[0].Is4() {
			hop, err = packet.NewPathAttributeNextHop(hops[0])
		} else {
			hop, err = packet.NewPathAttributeMpReachNLRI(familyOf(ipv6), nlri, hops...)
			nlri = nil
		}
		if err != nil {
			return nil, err
		}
		all := append(slices.Clone(common), hop)
		slices.SortFunc(all, func(x, y packet.PathAttributeInterface) int { return int(x.GetType()) - int(y.GetType()) })
		return packet.NewBGPUpdateMessage(nil, all, nlri), nil
	})
}

// buildWithdrawals returns the messages that withdraw prefixes of one family.
func buildWithdrawals(prefixes []netip.Prefix) ([]*packet.BGPMessage, error) {
	return splitIntoUpdates(prefixes, 0, func(nlri []packet.PathNLRI) (*packet.BGPMessage, error) {
		if prefixes[0].Addr().Is4() {
			return packet.NewBGPUpdateMessage(nlri, nil, nil), nil
		}
		unreachable, err := packet.NewPathAttributeMpUnreachNLRI(packet.RF_IPv6_UC, nlri)
		return packet.NewBGPUpdateMessage(nil, []packet.PathAttributeInterface{unreachable}, nil), err
	})
}

// splitIntoUpdates puts as many prefixes into each message as fit beside attributes of a size.
func splitIntoUpdates(prefixes []netip.Prefix, size int,
	update func([]packet.PathNLRI) (*packet.BGPMessage, error)) (all []*packet.BGPMessage, err error) {
	fit := (packet.BGP_MAX_MESSAGE_LENGTH - updateOverhead - size) / (1 + prefixes[0].Addr().BitLen()/8)
	if fit < 1 {
		return nil, errTooManyCommunities
	}

	for some := range slices.Chunk(prefixes, fit) {
		nlri := make([]packet.PathNLRI, len(some))
		for i, p := range some {
			if nlri[i].NLRI, err = packet.NewIPAddrPrefix(p); err != nil {
				return nil, err
			}
		}
		m, err := update(nlri)
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}
