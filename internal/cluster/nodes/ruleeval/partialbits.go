//go:build linux

package ruleeval

import (
	"bytes"
	"slices"

	"golang.org/x/sys/unix"
)

// bits is a value of which only some bits are known, such as an address within a prefix.
type bits struct{ value, known []byte }

func unknown(length uint32) bits { return bits{make([]byte, length), make([]byte, length)} }
func exactly(value []byte) bits  { return bits{value, bytes.Repeat([]byte{0xff}, len(value))} }

func (b bits) complete() bool {
	return !slices.ContainsFunc(b.known, func(k byte) bool { return k != 0xff })
}

// cut returns a copy of a part. Bytes beyond the end are unknown.
func (b bits) cut(at, length uint32) bits {
	part := unknown(length)
	if int(at) < len(b.value) {
		part.put(0, bits{b.value[at:], b.known[at:]})
	}
	return part
}

// put overwrites a part, as far as it fits.
func (b bits) put(at uint32, part bits) {
	if int(at) < len(b.value) {
		copy(b.value[at:], part.value)
		copy(b.known[at:], part.known)
	}
}

// bitwise returns b & mask ^ xor. Other operations, such as shifts, come without a mask, and their result is unknown.
func (b bits) bitwise(mask, xor []byte) bits {
	result := unknown(uint32(len(b.value)))
	for i := range min(len(b.value), len(mask), len(xor)) {
		result.value[i], result.known[i] = b.value[i]&mask[i]^xor[i], b.known[i]|^mask[i]
	}
	return result
}

// compare evaluates the expression cmp of nftables. It knows only equality.
func (b bits) compare(op uint32, with []byte) (matches, known bool) {
	if op != unix.NFT_CMP_EQ && op != unix.NFT_CMP_NEQ {
		return false, false
	}
	for i := range with {
		if (b.value[i]^with[i])&b.known[i] != 0 {
			return op == unix.NFT_CMP_NEQ, true
		}
	}
	return op == unix.NFT_CMP_EQ, b.complete()
}

const registerSize = 16

// registers are the data registers of nftables. All bits of the zero value are unknown.
type registers struct{ value, known [4 * registerSize]byte }

// at returns the bytes from a register on. There are 4 registers of 16 bytes, which are also 16 registers of 4 bytes.
func (r *registers) at(register uint32) bits {
	offset := uint32(len(r.value))
	if register >= unix.NFT_REG32_00 {
		offset = min(offset, (register-unix.NFT_REG32_00)*4)
	} else if register >= unix.NFT_REG_1 {
		offset = min(offset, (register-unix.NFT_REG_1)*registerSize)
	}
	return bits{r.value[offset:], r.known[offset:]}
}

func (r *registers) load(register, length uint32) bits { return r.at(register).cut(0, length) }

// store pads the value with zeros to whole words, as the kernel does.
func (r *registers) store(register uint32, b bits) {
	r.at(register).put(0, b)
	r.at(register).put(uint32(len(b.value)), exactly(make([]byte, -len(b.value)&3)))
}
