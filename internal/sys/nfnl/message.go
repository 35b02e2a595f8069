//go:build linux

package nfnl

import (
	"encoding/binary"
	"iter"

	"golang.org/x/sys/unix"
)

// Message is a netlink message of the subsystem netfilter: an operation of a Batch, or a part of the kernel's response.
type Message struct {
	Op     uint16 // unix.NFT_MSG_*
	Flags  uint16 // unix.NLM_F_*
	Family Family
	Body   []byte // attributes

	seq          uint32
	endsResponse bool
	errno        unix.Errno // set only if endsResponse; 0 means success
}

// headerLen is the length of struct nlmsghdr and struct nfgenmsg, with which every message starts.
const headerLen = 20

// decodeMessages iterates over the messages in b. It stops at a malformed one.
func decodeMessages(b []byte) iter.Seq[Message] {
	return func(yield func(Message) bool) {
		for len(b) >= headerLen {
			n := int(binary.NativeEndian.Uint32(b))
			if n < headerLen || n > len(b) {
				return
			}

			// nlmsghdr has the length, type, flags and sequence number. nfgenmsg follows at byte 16, and starts with the family.
			typ := binary.NativeEndian.Uint16(b[4:])
			m := Message{
				Op:     typ & 0xff, // the high byte is the subsystem
				Flags:  binary.NativeEndian.Uint16(b[6:]),
				seq:    binary.NativeEndian.Uint32(b[8:]),
				Family: Family(b[16]),
				Body:   b[headerLen:n],
			}
			if typ == unix.NLMSG_DONE || typ == unix.NLMSG_ERROR {
				// These messages have a negative error number in place of nfgenmsg.
				code := int32(binary.NativeEndian.Uint32(b[16:]))
				m.endsResponse = true
				m.errno = unix.Errno(max(0, -code))
			}
			if !yield(m) {
				return
			}
			b = b[min(align4(n), len(b)):]
		}
	}
}

func align4(n int) int { return (n + 3) &^ 3 }

func encodeMessage(typ, flags uint16, seq uint32, f Family, body attrs) attrs {
	b := make(attrs, headerLen, headerLen+len(body))
	binary.NativeEndian.PutUint32(b, uint32(headerLen+len(body)))
	binary.NativeEndian.PutUint16(b[4:], typ)
	binary.NativeEndian.PutUint16(b[6:], flags|unix.NLM_F_REQUEST)
	binary.NativeEndian.PutUint32(b[8:], seq)
	b[16] = byte(f)
	// the kernel reads this only in BATCH_BEGIN and BATCH_END
	binary.BigEndian.PutUint16(b[18:], unix.NFNL_SUBSYS_NFTABLES)
	return append(b, body...)
}
