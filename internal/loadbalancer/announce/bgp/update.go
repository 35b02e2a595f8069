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
	defaultLocalPref          = 100 // the same default that routers use
	communityGracefulShutdown = uint32(packet.COMMUNITY_PLANNED_SHUT)
	// updateOverheadBytes is the space that an UPDATE needs for its header and for the longest next hop attribute.
	updateOverheadBytes = packet.BGP_HEADER_LENGTH + 4 + 41
)

var errTooManyCommunities = errors.New("their communities do not fit into a message")

// packUint32s encodes numbers as a big-endian string, which unlike a slice is comparable.
func packUint32s(numbers []uint32) string {
	var b []byte
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint32(b, n)
	}
	return string(b)
}

// unpackUint32s is the inverse of packUint32s.
func unpackUint32s(packed string) []uint32 {
	var numbers []uint32
	for b := range slices.Chunk([]byte(packed), 4) {
		numbers = append(numbers, binary.BigEndian.Uint32(b))
	}
	return numbers
}

// familyOf returns the BGP address family for IPv4 or IPv6 unicast.
func familyOf(ipv6 bool) packet.Family {
	if ipv6 {
		return packet.RF_IPv6_UC
	}
	return packet.RF_IPv4_UC
}

// twoOctetASN converts an AS number for a 2-octet field. Numbers that do not fit become AS_TRANS (RFC 6793).
func twoOctetASN(asn uint32) uint16 {
	if asn > math.MaxUint16 {
		return packet.AS_TRANS
	}
	return uint16(asn)
}

// effectiveLocalPref returns the LOCAL_PREF that is sent to iBGP peers. A draining route has the lowest one.
func (a routeAttrs) effectiveLocalPref() uint32 {
	switch {
	case a.draining:
		return 0
	case a.localPref == 0:
		return defaultLocalPref
	}
	return a.localPref
}

// pathAttributes encodes all path attributes of a route for this peer, except for the next hop.
func (p *sessionParams) pathAttributes(attrs routeAttrs) []packet.PathAttributeInterface {
	result := []packet.PathAttributeInterface{packet.NewPathAttributeOrigin(packet.BGP_ORIGIN_ATTR_TYPE_IGP)}

	// An eBGP peer gets the local AS number as the AS path, repeated for prepending. An iBGP peer gets LOCAL_PREF instead.
	pathLen := 1 + attrs.asPathPrepends
	as4Segment := packet.NewAs4PathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, slices.Repeat([]uint32{p.localASN}, pathLen))
	var asPath []packet.AsPathParamInterface // stays empty for iBGP
	switch {
	case p.ibgp:
		result = append(result, packet.NewPathAttributeLocalPref(attrs.effectiveLocalPref()))
	case p.fourOctetASNs:
		asPath = append(asPath, as4Segment)
	default:
		// The peer only supports 2-octet AS numbers. A larger number is also sent in AS4_PATH (RFC 6793).
		asns := slices.Repeat([]uint16{twoOctetASN(p.localASN)}, pathLen)
		asPath = append(asPath, packet.NewAsPathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, asns))
		if p.localASN > math.MaxUint16 {
			result = append(result, packet.NewPathAttributeAs4Path([]*packet.As4PathParam{as4Segment}))
		}
	}
	result = append(result, packet.NewPathAttributeAsPath(asPath))

	communities := unpackUint32s(attrs.communities)
	if attrs.draining && !slices.Contains(communities, communityGracefulShutdown) {
		communities = append(communities, communityGracefulShutdown)
	}
	if len(communities) > 0 {
		result = append(result, packet.NewPathAttributeCommunities(communities))
	}

	var largeCommunities []*packet.LargeCommunity
	// A large community consists of three numbers.
	for parts := range slices.Chunk(unpackUint32s(attrs.largeCommunities), 3) {
		largeCommunities = append(largeCommunities, packet.NewLargeCommunity(parts[0], parts[1], parts[2]))
	}
	if len(largeCommunities) > 0 {
		result = append(result, packet.NewPathAttributeLargeCommunities(largeCommunities))
	}
	return result
}

// buildAdvertisements returns the UPDATE messages that advertise prefixes with the same attributes. All prefixes must
// be of one IP family. An error explains why these routes cannot be advertised to the peer.
func (p *sessionParams) buildAdvertisements(prefixes []netip.Prefix, attrs routeAttrs) ([]*packet.BGPMessage, error) {
	ipv6 := prefixes[0].Addr().Is6()
	nextHops, err := p.nextHops(ipv6)
	if err != nil {
		return nil, err
	}

	commonAttrs := p.pathAttributes(attrs)
	var attrsLen int
	for _, attr := range commonAttrs {
		attrsLen += attr.Len()
	}

	return splitIntoUpdates(prefixes, attrsLen, func(nlri []packet.PathNLRI) (*packet.BGPMessage, error) {
		var nextHopAttr packet.PathAttributeInterface
		var err error
		if nextHops[0].Is4() {
			nextHopAttr, err = packet.NewPathAttributeNextHop(nextHops[0])
		} else {
			nextHopAttr, err = packet.NewPathAttributeMpReachNLRI(familyOf(ipv6), nlri, nextHops...)
			nlri = nil // MP_REACH_NLRI carries the prefixes itself
		}
		if err != nil {
			return nil, err
		}

		// Attributes should be sent in ascending order of their type (RFC 4271, 5).
		allAttrs := append(slices.Clone(commonAttrs), nextHopAttr)
		slices.SortFunc(allAttrs, func(a, b packet.PathAttributeInterface) int {
			return int(a.GetType()) - int(b.GetType())
		})
		return packet.NewBGPUpdateMessage(nil, allAttrs, nlri), nil
	})
}

// buildWithdrawals returns the UPDATE messages that withdraw prefixes. All prefixes must be of one IP family.
func buildWithdrawals(prefixes []netip.Prefix) ([]*packet.BGPMessage, error) {
	return splitIntoUpdates(prefixes, 0, func(nlri []packet.PathNLRI) (*packet.BGPMessage, error) {
		if prefixes[0].Addr().Is4() {
			return packet.NewBGPUpdateMessage(nlri, nil, nil), nil
		}
		unreachable, err := packet.NewPathAttributeMpUnreachNLRI(packet.RF_IPv6_UC, nlri)
		return packet.NewBGPUpdateMessage(nil, []packet.PathAttributeInterface{unreachable}, nil), err
	})
}

// splitIntoUpdates splits prefixes into chunks that fit into one message along with attrsLen bytes of attributes, and
// calls newUpdate to build the message for each chunk.
func splitIntoUpdates(prefixes []netip.Prefix, attrsLen int,
	newUpdate func([]packet.PathNLRI) (*packet.BGPMessage, error)) ([]*packet.BGPMessage, error) {
	maxPrefixLen := 1 + prefixes[0].Addr().BitLen()/8 // in bytes, including the length byte
	prefixesPerMessage := (packet.BGP_MAX_MESSAGE_LENGTH - updateOverheadBytes - attrsLen) / maxPrefixLen
	if prefixesPerMessage < 1 {
		return nil, errTooManyCommunities
	}

	var messages []*packet.BGPMessage
	for chunk := range slices.Chunk(prefixes, prefixesPerMessage) {
		nlri := make([]packet.PathNLRI, len(chunk))
		for i, prefix := range chunk {
			encoded, err := packet.NewIPAddrPrefix(prefix)
			if err != nil {
				return nil, err
			}
			nlri[i].NLRI = encoded
		}

		msg, err := newUpdate(nlri)
		if err != nil {
			return nil, err
		}
		messages = append(messages, msg)
	}
	return messages, nil
}
