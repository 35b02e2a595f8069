//go:build linux

package bgp

import (
	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"golang.org/x/crypto/cryptobyte"
)

// parseOpen decodes the body of an OPEN message, keeping only the capabilities that negotiateParams uses. gobgp's
// parser is not used for the parameters, because it does not support extended parameters (RFC 9072). It also rejects
// the whole message if it misreads any capability, although RFC 5492 requires unsupported ones to be ignored.
func parseOpen(body []byte) (*packet.BGPOpen, error) {
	const (
		fixedLen     = 9   // the number of bytes before the optional parameters
		extendedType = 255 // the first parameter type that marks the extended format of RFC 9072
	)

	open := new(packet.BGPOpen)
	if len(body) <= fixedLen {
		return open, open.DecodeFromBytes(body) // too short; let gobgp produce the error
	}

	// Let gobgp decode the fixed fields, followed by an empty parameter list. The capacity limit makes append copy, so
	// that body stays unchanged.
	withoutParams := append(body[:fixedLen:fixedLen], 0)
	if err := open.DecodeFromBytes(withoutParams); err != nil {
		return nil, err
	}

	// In the extended format (RFC 9072), lengths take two bytes instead of one. It is marked by a nonzero length byte,
	// followed by extendedType.
	input := cryptobyte.String(body[fixedLen:])
	readPrefixed := (*cryptobyte.String).ReadUint8LengthPrefixed
	if len(input) > 1 && input[0] != 0 && input[1] == extendedType {
		input = input[2:]
		readPrefixed = (*cryptobyte.String).ReadUint16LengthPrefixed
	}

	var params cryptobyte.String
	if !readPrefixed(&input, &params) {
		return nil, errTruncatedOpen
	}

	for !params.Empty() {
		var paramType uint8
		var value cryptobyte.String
		if !params.ReadUint8(&paramType) || !readPrefixed(&params, &value) {
			return nil, errTruncatedOpen
		}
		if paramType != packet.BGP_OPT_CAPABILITY {
			continue
		}

		caps, err := parseCapabilities(value)
		if err != nil {
			return nil, err
		}
		open.OptParams = append(open.OptParams, packet.NewOptionParameterCapability(caps))
	}
	return open, nil
}

var errTruncatedOpen = packet.NewMessageError(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, 0, nil,
	"a parameter of its OPEN is cut off")

// parseCapabilities decodes the capabilities that negotiateParams uses, and skips all others.
func parseCapabilities(input cryptobyte.String) ([]packet.ParameterCapabilityInterface, error) {
	var caps []packet.ParameterCapabilityInterface
	for !input.Empty() {
		// Read past one capability, to find out where it ends.
		start := input
		var value cryptobyte.String
		if !input.Skip(1) || !input.ReadUint8LengthPrefixed(&value) {
			return nil, errTruncatedOpen
		}
		encoded := start[:len(start)-len(input)] // code, length and value

		switch packet.BGPCapabilityCode(encoded[0]) {
		case packet.BGP_CAP_MULTIPROTOCOL,
			packet.BGP_CAP_FOUR_OCTET_AS_NUMBER,
			packet.BGP_CAP_GRACEFUL_RESTART,
			packet.BGP_CAP_EXTENDED_NEXTHOP:
			capability, err := packet.DecodeCapability(encoded)
			if err != nil {
				return nil, err
			}
			caps = append(caps, capability)
		}
	}
	return caps, nil
}
