//go:build linux

package nfnl

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"golang.org/x/sys/unix"
)

// attrs is a list of encoded netlink attributes. Functions such as u32 return one attribute. The methods append to an
// existing list, which allocates less; they are used for set elements, of which there may be many.
type attrs []byte

func u8(typ uint16, v uint8) attrs { return attr(typ, []byte{v}) }

// u32 and u64 encode numbers in big endian, as nf_tables requires.
func u32[T ~uint8 | ~uint32 | ~int32 | ~int](typ uint16, v T) attrs {
	return attr(typ, binary.BigEndian.AppendUint32(nil, uint32(v)))
}

func u64(typ uint16, v uint64) attrs { return attr(typ, binary.BigEndian.AppendUint64(nil, v)) }

func stringAttr(typ uint16, s string) attrs { return attr(typ, append([]byte(s), 0)) }

// dataAttr encodes the value of a register or element.
func dataAttr(typ uint16, v []byte) attrs { return nested(typ, attr(unix.NFTA_DATA_VALUE, v)) }

// commentAttr encodes a comment in the format of nft and iptables: a zero byte as its type, a length byte, and the text
// with a final zero byte. An empty comment needs no attribute.
func commentAttr(typ uint16, s string) attrs {
	if s == "" {
		return nil
	}
	return attr(typ, append([]byte{0, byte(len(s) + 1)}, s+"\x00"...))
}

func nested(typ uint16, list ...attrs) attrs {
	return attr(typ|unix.NLA_F_NESTED, slices.Concat(list...))
}

func attr(typ uint16, v []byte) (a attrs) {
	a.appendRaw(typ, v)
	return a
}

func (a *attrs) add(list ...attrs) {
	for _, l := range list {
		*a = append(*a, l...)
	}
}

func (a *attrs) appendRaw(typ uint16, v []byte) {
	b := binary.NativeEndian.AppendUint16(*a, uint16(4+len(v)))
	b = binary.NativeEndian.AppendUint16(b, typ)
	b = append(b, v...)
	*a = append(b, make([]byte, -len(v)&3)...) // pad to a multiple of 4 bytes
}

// beginNested starts a nested attribute, and returns the offset to pass to endNested.
func (a *attrs) beginNested(typ uint16) int {
	a.appendRaw(typ|unix.NLA_F_NESTED, nil)
	return len(*a) - 4
}

func (a attrs) endNested(start int) {
	binary.NativeEndian.PutUint16(a[start:], uint16(len(a)-start))
}

func (a *attrs) appendData(typ uint16, v []byte) {
	d := a.beginNested(typ)
	a.appendRaw(unix.NFTA_DATA_VALUE, v)
	a.endNested(d)
}

// Attrs iterates over the attributes in b. It stops at a malformed one.
func Attrs(b []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for len(b) >= 4 {
			n := int(binary.NativeEndian.Uint16(b))
			typ := binary.NativeEndian.Uint16(b[2:]) &^ (unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER)
			if n < 4 || n > len(b) || !yield(typ, b[4:n]) {
				return
			}
			b = b[min(align4(n), len(b)):]
		}
	}
}

// Attr returns the attribute of the given type in b, nil if there is none.
func Attr(b []byte, typ uint16) []byte {
	for t, v := range Attrs(b) {
		if t == typ {
			return v
		}
	}
	return nil
}

// DecodeU32 decodes a big-endian number. It returns 0 if there are too few bytes.
func DecodeU32(b []byte) uint32 {
	if len(b) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

// DecodeU64 is like DecodeU32, for 64 bits.
func DecodeU64(b []byte) uint64 {
	if len(b) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

// DecodeString decodes a text, which may end with a zero byte.
func DecodeString(b []byte) string {
	before, _, _ := bytes.Cut(b, []byte{0})
	return string(before)
}

// decodeComment finds the comment in user data, which is a list of type, length and value. A comment has type 0.
func decodeComment(b []byte) string {
	for len(b) >= 2 && 2+int(b[1]) <= len(b) {
		if b[0] == 0 {
			return DecodeString(b[2 : 2+b[1]])
		}
		b = b[2+b[1]:]
	}
	return ""
}

// NativeU32 encodes a 32-bit number in the machine's byte order, as nf_tables stores numbers in registers and maps.
func NativeU32(v uint32) []byte { return binary.NativeEndian.AppendUint32(nil, v) }
