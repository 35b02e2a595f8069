//go:build linux

package rules

import (
	"encoding/binary"
	"net/netip"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
)

func (f *Family) appendAddr(b []byte, a netip.Addr) []byte {
	if f.Is6 {
		v := a.As16()
		return append(b, v[:]...)
	}
	v := a.As4()
	return append(b, v[:]...)
}

func appendUint32(b []byte, v uint32) []byte { return binary.NativeEndian.AppendUint32(b, v) }

// appendPaddedUint32 appends an unused zero word followed by v. The comment on the set names explains the padding.
func appendPaddedUint32(b []byte, v uint32) []byte {
	b = appendUint32(b, 0)
	return appendUint32(b, v)
}

// appendPort appends a port in network byte order, padded to a whole register.
func appendPort(b []byte, p uint16) []byte { return append(b, byte(p>>8), byte(p), 0, 0) }

// fieldReader decodes the fields of an element's key or data, one after another. It reads missing bytes as zeros.
type fieldReader struct {
	family *Family
	buf    []byte
}

func (r *fieldReader) readBytes(n int) []byte {
	if len(r.buf) < n {
		return make([]byte, n)
	}
	v := r.buf[:n]
	r.buf = r.buf[n:]
	return v
}

func (r *fieldReader) readUint32() uint32 { return binary.NativeEndian.Uint32(r.readBytes(4)) }

// readPaddedUint32 skips an unused word and returns the next one. It is the inverse of appendPaddedUint32.
func (r *fieldReader) readPaddedUint32() uint32 {
	r.readUint32()
	return r.readUint32()
}

func (r *fieldReader) readPort() uint16 { return binary.BigEndian.Uint16(r.readBytes(4)) }

func (r *fieldReader) readAddr() netip.Addr {
	a, _ := netip.AddrFromSlice(r.readBytes(int(r.family.addrLen)))
	return a
}

func (r *fieldReader) readFrontendKey() nftables.Key {
	return nftables.Key{
		Scope:    model.Scope(r.readUint32()),
		Addr:     r.readAddr(),
		Protocol: model.Protocol(r.readBytes(4)[0]),
		Port:     r.readPort(),
	}
}

func prefixBounds(p netip.Prefix) (first, last netip.Addr) {
	first = p.Masked().Addr()
	b := first.AsSlice()
	for i := p.Bits(); i < first.BitLen(); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ = netip.AddrFromSlice(b)
	return first, last
}

// commonPrefix returns the longest prefix that contains both addresses.
func commonPrefix(first, last netip.Addr) netip.Prefix {
	p := netip.PrefixFrom(first, first.BitLen())
	for !p.Contains(last) {
		p, _ = first.Prefix(p.Bits() - 1)
	}
	return p
}
