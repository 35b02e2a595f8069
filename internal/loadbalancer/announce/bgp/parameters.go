//go:build linux

package bgp

import (
	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"golang.org/x/crypto/cryptobyte"
)

// parseOpen decodes the body of an OPEN message, with only the capabilities that negotiate uses. gobgp knows no
// extended parameters (RFC 9072). It also refuses the message if it misreads any capability, although RFC 5492 says to
// ignore those that are not supported.
func parseOpen(b []byte) (*packet.BGPOpen, error) {
	const fixed, extended = 9, 255 // bytes before the parameters; their length and first type in RFC 9072
	m := new(packet.BGPOpen)
	if len(b) <= fixed {
		return m, m.DecodeFromBytes(b) // an error
	}
	if err := m.DecodeFromBytes(append(b[:fixed:fixed], 0)); err != nil {
		return nil, err
	}

	rest := cryptobyte.String(b[fixed:])
	value := (*cryptobyte.String).ReadUint8LengthPrefixed
	if len(rest) > 1 && rest[0] != 0 && rest[1] == extended {
		rest, value = rest[2:], (*cryptobyte.String).ReadUint16LengthPrefixed
	}

	var parameters cryptobyte.String
	if !value(&rest, &parameters) {
		return nil, errTruncatedOpen
	}

	for !parameters.Empty() {
		var kind uint8
		var content cryptobyte.String
		if !parameters.ReadUint8(&kind) || !value(&parameters, &content) {
			return nil, errTruncatedOpen
		}
		if kind != packet.BGP_OPT_CAPABILITY {
			continue
		}
		used, err := parseCapabilities(content)
		if err != nil {
			return nil, err
		}
		m.OptParams = append(m.OptParams, packet.NewOptionParameterCapability(used))
	}
	return m, nil
}

var errTruncatedOpen = packet.NewMessageError(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, 0, nil,
	"a parameter of its OPEN is cut off")

func parseCapabilities(rest cryptobyte.String) (used []packet.ParameterCapabilityInterface, err error) {
	for !rest.Empty() {
		start := rest
		var value cryptobyte.String
		if !rest.Skip(1) || !rest.ReadUint8LengthPrefixed(&value) {
			return nil, errTruncatedOpen
		}

		switch packet.BGPCapabilityCode(start[0]) {
		case packet.BGP_CAP_MULTIPROTOCOL, packet.BGP_CAP_FOUR_OCTET_AS_NUMBER, packet.BGP_CAP_GRACEFUL_RESTART,
			packet.BGP_CAP_EXTENDED_NEXTHOP:
			c, err := packet.DecodeCapability(start[:len(start)-len(rest)])
			if err != nil {
				return nil, err
			}
			used = append(used, c)
		}
	}
	return used, nil
}
