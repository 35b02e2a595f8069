package batch

import (
	"encoding/binary"
	"errors"
	"net"
	"unsafe"

	"golang.org/x/sys/unix"
)

// outgoingMessages holds the replies of one batch in the form that sendmmsg needs.
type outgoingMessages struct {
	msgs           [MaxMessages]mmsghdr
	vecs           [MaxMessages]unix.Iovec
	controls       [MaxMessages]segmentControl
	unsegmentedMsg [1]mmsghdr // scratch space for Conn.sendUnsegmented
}

// segmentControl is a UDP_SEGMENT control message. It tells the kernel to split a message into datagrams of one size.
type segmentControl struct {
	hdr  unix.Cmsghdr
	size [8]byte // the datagram size as a uint16, followed by padding
}

// packReplies groups the queued replies into messages for sendmmsg.
//
// Clients often ask for A and AAAA at the same time. Replies to the same client therefore share a message, which passes
// through the network stack once and is split into datagrams at the end (UDP_SEGMENT). All datagrams of a message must
// have the same size, except that the last one may be shorter.
func (c *Conn) packReplies() []mmsghdr {
	out := &c.out
	var msgCount, vecCount int
	var packed [MaxMessages]bool

	for i := range c.replyCount {
		if packed[i] {
			continue
		}

		first := vecCount
		segmentSize := len(c.replies[i])
		out.setDatagram(vecCount, c.replies[i])
		vecCount++

		// Add later replies to the same client.
		for j := i + 1; j < c.replyCount; j++ {
			if packed[j] || !c.sameClient(c.queryIndexOfReply[i], c.queryIndexOfReply[j]) {
				continue
			}
			size := len(c.replies[j])
			if size > segmentSize && vecCount-first > 1 {
				continue // only the last datagram may be shorter, and the message already has several short ones
			}

			packed[j] = true
			out.setDatagram(vecCount, c.replies[j])
			vecCount++
			if size == segmentSize {
				continue
			}

			// A datagram of a different size completes the message. The kernel needs the shorter one last, so swap them if
			// needed.
			if size > segmentSize {
				out.vecs[first], out.vecs[first+1] = out.vecs[first+1], out.vecs[first]
				segmentSize = size
			}
			break
		}

		query := &c.inMsgs[c.queryIndexOfReply[i]].hdr
		out.setMessage(msgCount, out.vecs[first:vecCount], query, segmentSize)
		msgCount++
	}
	return out.msgs[:msgCount]
}

// setDatagram points the i-th I/O vector at a reply.
func (o *outgoingMessages) setDatagram(i int, reply []byte) {
	o.vecs[i].Base = &reply[0]
	o.vecs[i].SetLen(len(reply))
}

// setMessage fills in the i-th message, which carries datagrams to the sender of query. If there are several datagrams,
// the kernel splits the message every segmentSize bytes.
func (o *outgoingMessages) setMessage(i int, datagrams []unix.Iovec, query *unix.Msghdr, segmentSize int) {
	hdr := &o.msgs[i].hdr
	*hdr = unix.Msghdr{Name: query.Name, Namelen: query.Namelen, Iov: &datagrams[0]}
	hdr.SetIovlen(len(datagrams))
	if len(datagrams) == 1 {
		return
	}

	control := &o.controls[i]
	control.hdr.Level = unix.IPPROTO_UDP
	control.hdr.Type = unix.UDP_SEGMENT
	control.hdr.SetLen(unix.CmsgLen(2))
	binary.NativeEndian.PutUint16(control.size[:], uint16(segmentSize))

	hdr.Control = (*byte)(unsafe.Pointer(control))
	hdr.SetControllen(unix.CmsgSpace(2))
}

// sameClient reports whether the received messages i and j have the same source address and port.
func (c *Conn) sameClient(i, j int) bool { return i == j || c.senders[i] == c.senders[j] }

// sendUnsegmented sends the datagrams of a failed message one by one. That can work where segmentation does not, for
// example with a small MTU. It skips datagrams that fail, and returns an error only if the socket is closed.
func (c *Conn) sendUnsegmented(failed *unix.Msghdr) error {
	datagrams := unsafe.Slice(failed.Iov, failed.Iovlen)
	if len(datagrams) == 1 {
		return nil // a single datagram has no segments to split, so a retry would fail too
	}

	for i := range datagrams {
		hdr := &c.out.unsegmentedMsg[0].hdr
		*hdr = unix.Msghdr{Name: failed.Name, Namelen: failed.Namelen, Iov: &datagrams[i]}
		hdr.SetIovlen(1)

		for {
			_, err := c.sendBatch(c.out.unsegmentedMsg[:])
			if errors.Is(err, net.ErrClosed) {
				return err
			}
			if !errors.Is(err, unix.EINTR) {
				break
			}
		}
	}
	return nil
}
