package dns

import (
	"net/netip"
	"strings"
)

const (
	maxNameLen  = 255 // bytes on the wire, including the root label (RFC 1035, 3.1)
	maxLabelLen = 63
	maxLabels   = 127

	rootName = "\x00" // "." in wire format

	arpaLabels        = 2 // labels in "in-addr.arpa" and in "ip6.arpa"
	reverseIPv4Labels = 4 + arpaLabels
	reverseIPv6Labels = 32 + arpaLabels
)

// Name is a parsed query name in lower-case wire format. A Name can be reused for the next query, so that parsing does
// not allocate.
type Name struct {
	wire         [maxNameLen]byte
	length       int                  // used bytes of wire, including the root label
	labelOffsets [maxLabels + 1]uint8 // offset of each label in wire
	labelCount   int                  // number of labels, not counting the root
}

// Parse reads an uncompressed name from the start of b and returns its length on the wire. It rejects compression
// pointers, labels longer than 63 bytes and names longer than 255 bytes, because no legitimate client sends them in a
// query.
func (n *Name) Parse(b []byte) (length int, ok bool) {
	n.length = 0
	n.labelCount = 0
	for i := 0; i < len(b) && i < maxNameLen; {
		// Each label is a length byte followed by its text. A length of zero is the root label, which ends the name.
		labelLen := int(b[i])
		if labelLen == 0 {
			n.wire[i] = 0
			n.length = i + 1
			n.labelOffsets[n.labelCount] = uint8(i)
			return n.length, true
		}

		next := i + 1 + labelLen
		if labelLen > maxLabelLen || next >= len(b) || next >= maxNameLen {
			return 0, false
		}

		n.labelOffsets[n.labelCount] = uint8(i)
		n.labelCount++
		n.wire[i] = byte(labelLen)
		for j := i + 1; j < next; j++ {
			n.wire[j] = toLower(b[j])
		}
		i = next
	}
	return 0, false
}

// Wire returns the name in lower-case wire format. The result is valid until the next call to Parse.
func (n *Name) Wire() []byte { return n.wire[:n.length] }

// String returns the name as text, with its final dot.
func (n *Name) String() string { return formatName(string(n.Wire())) }

// LabelCount returns the number of labels, not counting the root.
func (n *Name) LabelCount() int { return n.labelCount }

// HasLabel reports whether the i-th label from the left exists and equals text.
func (n *Name) HasLabel(i int, text string) bool {
	return i < n.labelCount && string(n.label(i)) == text
}

// Initial returns the length and the first byte of the first label. It is a very cheap hash of that label.
func (n *Name) Initial() (length, first byte) { return n.wire[0], n.wire[1] }

// suffixFrom returns the name in wire format without its first i labels.
func (n *Name) suffixFrom(i int) []byte { return n.wire[n.labelOffsets[i]:n.length] }

// label returns the i-th label from the left, without its length byte.
func (n *Name) label(i int) []byte {
	start := int(n.labelOffsets[i])
	return n.wire[start+1 : start+1+int(n.wire[start])]
}

func toLower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// matchReverseZone reports whether n is in a reverse zone of prefix. depth is the number of labels of n below the apex
// of that zone. Zones are cut at whole octets or nibbles, so 10.96.0.0/12 consists of sixteen /16 zones.
func (n *Name) matchReverseZone(prefix netip.Prefix) (depth int, ok bool) {
	var addr netip.Addr
	if prefix.Addr().Is4() {
		addr, depth, ok = n.parseReverseIPv4(prefix.Bits())
	} else {
		addr, depth, ok = n.parseReverseIPv6(prefix.Bits())
	}
	return depth, ok && prefix.Contains(addr)
}

// parseReverseAddr returns the address that n encodes, if n is a complete name in in-addr.arpa or ip6.arpa.
func (n *Name) parseReverseAddr() (addr netip.Addr, ok bool) {
	switch n.labelCount {
	case reverseIPv4Labels:
		addr, _, ok = n.parseReverseIPv4(32)
	case reverseIPv6Labels:
		addr, _, ok = n.parseReverseIPv6(128)
	}
	return addr, ok
}

// parseReverseIPv4 parses an IPv4 prefix of the given length, rounded up to whole octets, from a name in in-addr.arpa.
// depth is the number of labels left over. For 16 bits, 5.1.96.10.in-addr.arpa gives 10.96.0.0 and depth 2.
func (n *Name) parseReverseIPv4(bits int) (_ netip.Addr, depth int, ok bool) {
	octets := (bits + 7) / 8
	suffixStart := n.labelCount - arpaLabels
	depth = suffixStart - octets
	if depth < 0 || string(n.suffixFrom(suffixStart)) != inAddrArpa {
		return netip.Addr{}, 0, false
	}

	// A reverse name lists the octets backwards, so the first octet is the label next to the suffix.
	var addr [4]byte
	for i := range octets {
		addr[i], ok = parseOctet(n.label(suffixStart - 1 - i))
		if !ok {
			return netip.Addr{}, 0, false
		}
	}
	return netip.AddrFrom4(addr), depth, true
}

// parseReverseIPv6 is like parseReverseIPv4 for a name in ip6.arpa, where each label encodes 4 bits.
func (n *Name) parseReverseIPv6(bits int) (_ netip.Addr, depth int, ok bool) {
	nibbles := (bits + 3) / 4
	suffixStart := n.labelCount - arpaLabels
	depth = suffixStart - nibbles
	if depth < 0 || string(n.suffixFrom(suffixStart)) != ip6Arpa {
		return netip.Addr{}, 0, false
	}

	// A reverse name lists the nibbles backwards, so the first nibble is the label next to the suffix.
	var addr [16]byte
	for i := range nibbles {
		label := n.label(suffixStart - 1 - i)
		nibble, ok := parseNibble(label[0])
		if !ok || len(label) != 1 {
			return netip.Addr{}, 0, false
		}
		shift := 4 * (1 - i%2) // the high nibble comes first
		addr[i/2] |= nibble << shift
	}
	return netip.AddrFrom16(addr), depth, true
}

// parseOctet parses a decimal number from 0 to 255. Leading zeros are not allowed.
func parseOctet(label []byte) (byte, bool) {
	hasLeadingZero := len(label) > 1 && label[0] == '0'
	if len(label) == 0 || len(label) > 3 || hasLeadingZero {
		return 0, false
	}

	value := 0
	for _, c := range label {
		if c < '0' || c > '9' {
			return 0, false
		}
		value = value*10 + int(c-'0')
	}
	return byte(value), value <= 255
}

// parseNibble parses a lower-case hexadecimal digit.
func parseNibble(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	}
	return 0, false
}

// ParseName converts a name from text to lower-case wire format. It does not support escapes, because Kubernetes names
// have none.
func ParseName(s string) (wire string, ok bool) {
	s = strings.TrimSuffix(s, ".")
	if s == "" {
		return rootName, true
	}
	wire = prependLabels(rootName, strings.Split(s, ".")...)
	return wire, wire != ""
}

// formatName converts a wire name to text, with its final dot. Special and unprintable bytes are escaped as in a zone
// file (RFC 1035, 5.1), so that different names never have the same text.
func formatName(wire string) string {
	if wire == rootName {
		return "."
	}

	var b strings.Builder
	// Each label is a length byte followed by its text.
	for i := 0; i < len(wire) && wire[i] != 0; i += 1 + int(wire[i]) {
		label := wire[i+1 : i+1+int(wire[i])]
		for _, c := range []byte(label) {
			switch {
			case c == '.' || c == '\\':
				b.WriteByte('\\')
				b.WriteByte(c)
			case c <= ' ' || c > '~':
				b.Write([]byte{'\\', '0' + c/100, '0' + c/10%10, '0' + c%10}) // \DDD, in decimal
			default:
				b.WriteByte(c)
			}
		}
		b.WriteByte('.')
	}
	return b.String()
}
