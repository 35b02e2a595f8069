package dns

import (
	"net/netip"
	"strings"
)

const (
	maxNameLen = 255 // bytes of a name on the wire, with the root label (RFC 1035, 3.1)
	maxLabels  = 127
)

// Name is the name of a question: lower-cased wire bytes and where its labels start. It is reused from query to
// query, so that parsing allocates nothing.
type Name struct {
	wire   [maxNameLen]byte
	length int // bytes, with the root label
	starts [maxLabels + 1]uint8
	labels int // without the root
}

// Parse reads an uncompressed name at the start of b and returns its length on the wire. A pointer, a label of more
// than 63 bytes, or a name of more than 255 is refused: no honest client puts one into a question.
func (n *Name) Parse(b []byte) (length int, ok bool) {
	n.length, n.labels = 0, 0
	for i := 0; i < len(b) && i < maxNameLen; {
		labelLen := int(b[i])
		if labelLen == 0 {
			n.wire[i] = 0
			n.length = i + 1
			n.starts[n.labels] = uint8(i)
			return n.length, true
		}

		if labelLen > 63 || i+1+labelLen >= len(b) || i+1+labelLen >= maxNameLen {
			return 0, false
		}

		n.starts[n.labels] = uint8(i)
		n.labels++
		n.wire[i] = byte(labelLen)
		for j := i + 1; j <= i+labelLen; j++ {
			n.wire[j] = toLower(b[j])
		}
		i += 1 + labelLen
	}
	return 0, false
}

// Wire is the lower-cased name. It is valid until the next Parse.
func (n *Name) Wire() []byte { return n.wire[:n.length] }

// String is the name as text, with its final dot.
func (n *Name) String() string { return formatName(string(n.Wire())) }

// suffixFrom is the name without its first i labels.
func (n *Name) suffixFrom(i int) []byte { return n.wire[n.starts[i]:n.length] }

// label is the i-th label from the left, without its length byte.
func (n *Name) label(i int) []byte {
	start := int(n.starts[i])
	return n.wire[start+1 : start+1+int(n.wire[start])]
}

func toLower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// matchReverseZone reports whether n belongs to the reverse zone of p, and how many labels stand in front of the zone's
// apex. Zones are cut at whole octets or nibbles: 10.96.0.0/12 is sixteen zones of two octets.
func (n *Name) matchReverseZone(p netip.Prefix) (depth int, ok bool) {
	a, depth, ok := n.parseReversePrefix(p.Addr().Is4(), p.Bits())
	return depth, ok && p.Contains(a)
}

// parseReverseAddr returns the address whose reverse name is n.
func (n *Name) parseReverseAddr() (a netip.Addr, ok bool) {
	switch n.labels {
	case 4 + 2:
		a, _, ok = n.parseReversePrefix(true, 32)
	case 32 + 2:
		a, _, ok = n.parseReversePrefix(false, 128)
	}
	return a, ok
}

// parseReversePrefix reads at least the first bits of an address from the end of n. front is the number of labels that are left.
func (n *Name) parseReversePrefix(ipv4 bool, bits int) (_ netip.Addr, front int, ok bool) {
	var b [16]byte
	if ipv4 {
		k := (bits + 7) / 8
		front = n.labels - 2 - k
		if front < 0 || string(n.suffixFrom(front+k)) != inAddrArpa {
			return netip.Addr{}, 0, false
		}
		for i := range k {
			if b[i], ok = parseOctet(n.label(front + k - 1 - i)); !ok {
				return netip.Addr{}, 0, false
			}
		}
		return netip.AddrFrom4([4]byte(b[:4])), front, true
	}

	k := (bits + 3) / 4
	front = n.labels - 2 - k
	if front < 0 || string(n.suffixFrom(front+k)) != ip6Arpa {
		return netip.Addr{}, 0, false
	}

	for i := range k {
		l := n.label(front + k - 1 - i)
		v, ok := parseNibble(l[0])
		if !ok || len(l) != 1 {
			return netip.Addr{}, 0, false
		}
		b[i/2] |= v << (4 * (1 - i%2))
	}
	return netip.AddrFrom16(b), front, true
}

// parseOctet reads "0" to "255", without leading zeros.
func parseOctet(label []byte) (byte, bool) {
	if len(label) == 0 || len(label) > 3 || (len(label) > 1 && label[0] == '0') {
		return 0, false
	}
	v := 0
	for _, c := range label {
		if c < '0' || c > '9' {
			return 0, false
		}
		v = v*10 + int(c-'0')
	}
	return byte(v), v <= 255
}

func parseNibble(c byte) (byte, bool) {
	switch {
	case '0' <= c && c <= '9':
		return c - '0', true
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10, true
	}
	return 0, false
}

// ParseName turns text into a lower-cased wire name. It knows no escapes: what comes from Kubernetes has none.
func ParseName(s string) (wire string, ok bool) {
	s = strings.TrimSuffix(s, ".")
	if s == "" {
		return "\x00", true
	}
	wire = prependLabels("\x00", strings.Split(s, ".")...)
	return wire, wire != ""
}

// formatName prints a wire name with its final dot. Bytes that would be taken for something else are escaped as in a zone
// file (RFC 1035, 5.1), so that two different names never print alike.
func formatName(wire string) string {
	if wire == "\x00" {
		return "."
	}

	var b strings.Builder
	for i := 0; i < len(wire) && wire[i] != 0; i += 1 + int(wire[i]) {
		for _, c := range []byte(wire[i+1 : i+1+int(wire[i])]) {
			switch {
			case c == '.' || c == '\\':
				b.WriteByte('\\')
				b.WriteByte(c)
			case c <= ' ' || c > '~':
				b.WriteString("\\" + string([]byte{'0' + c/100, '0' + c/10%10, '0' + c%10}))
			default:
				b.WriteByte(c)
			}
		}
		b.WriteByte('.')
	}
	return b.String()
}
