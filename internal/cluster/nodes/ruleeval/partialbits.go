//go:build linux

package ruleeval

import (
	"bytes"
	"slices"

	"golang.org/x/sys/unix"
)

// partialBits is a value of which only some bits are known, such as an address within a prefix.
type partialBits struct{ value, knownMask []byte }

func unknownBits(length uint32) partialBits {
	return partialBits{make([]byte, length), make([]byte, length)}
}
func knownBits(value []byte) partialBits {
	return partialBits{value, bytes.Repeat([]byte{0xff}, len(value))}
}

func (b partialBits) allKnown() bool {
	return !slices.ContainsFunc(b.knownMask, func(k byte) bool { return k != 0xff })
}

// slice returns a copy of length bytes, starting at offset at. Bytes beyond the end of b are unknown.
func (b partialBits) slice(at, length uint32) partialBits {
	part := unknownBits(length)
	if int(at) < len(b.value) {
		part.writeAt(0, partialBits{b.value[at:], b.knownMask[at:]})
	}
	return part
}

// writeAt copies part into b at offset at, and truncates it at the end of b.
func (b partialBits) writeAt(at uint32, part partialBits) {
	if int(at) < len(b.value) {
		copy(b.value[at:], part.value)
		copy(b.knownMask[at:], part.knownMask)
	}
}

// bitwise evaluates nftables' bitwise expression, (b & mask) ^ xor. A shift has no mask, so its result is unknown.
func (b partialBits) bitwise(mask, xor []byte) partialBits {
	result := unknownBits(uint32(len(b.value)))
	for i := range min(len(b.value), len(mask), len(xor)) {
		result.value[i] = (b.value[i] & mask[i]) ^ xor[i]
		result.knownMask[i] = b.knownMask[i] | ^mask[i]
	}
	return result
}

// compare evaluates nftables' cmp expression. The result is known only for equality and inequality.
func (b partialBits) compare(op uint32, with []byte) (matches, known bool) {
	if op != unix.NFT_CMP_EQ && op != unix.NFT_CMP_NEQ {
		return false, false
	}
	for i := range with {
		if (b.value[i]^with[i])&b.knownMask[i] != 0 {
			return op == unix.NFT_CMP_NEQ, true
		}
	}
	return op == unix.NFT_CMP_EQ, b.allKnown()
}

const registerSize = 16

// registers are the data registers of nftables. All bits of the zero value are unknown.
type registers struct{ value, knownMask [4 * registerSize]byte }

// bytesFrom returns the storage from the start of a register to the end of the last register. nftables addresses the
// same 64 bytes either as four 16-byte registers or as sixteen 4-byte registers.
func (r *registers) bytesFrom(register uint32) partialBits {
	offset := uint32(len(r.value))
	if register >= unix.NFT_REG32_00 {
		offset = min(offset, (register-unix.NFT_REG32_00)*4)
	} else if register >= unix.NFT_REG_1 {
		offset = min(offset, (register-unix.NFT_REG_1)*registerSize)
	}
	return partialBits{r.value[offset:], r.knownMask[offset:]}
}

func (r *registers) load(register, length uint32) partialBits {
	return r.bytesFrom(register).slice(0, length)
}

// store writes b to a register, and pads it with zeros to a multiple of 4 bytes, as the kernel does.
func (r *registers) store(register uint32, b partialBits) {
	r.bytesFrom(register).writeAt(0, b)
	r.bytesFrom(register).writeAt(uint32(len(b.value)), knownBits(make([]byte, -len(b.value)&3)))
}
