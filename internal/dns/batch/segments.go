package batch

import (
	"encoding/binary"
	"errors"
	"net"
	"unsafe"

	"golang.org/x/sys/unix"
)

// outgoingMessages are the replies of one batch in the form that sendmmsg needs.
type outgoingMessages struct {
	msgs     [MaxMessages]mmsghdr
	vecs     [MaxMessages]unix.Iovec
	controls [MaxMessages]segmentControl
	single   [1]mmsghdr // for one that is sent by itself
}

// segmentControl is the control message with the length at which the kernel divides a message into datagrams.
type segmentControl struct {
	hdr  unix.Cmsghdr
	size [8]byte // the first two are the length of a datagram
}

// packReplies puts all replies into messages. Replies to one client share a message, which passes through the kernel
// once and is divided into datagrams at the end (UDP_SEGMENT). All datagrams but the last must have the same length,
// and the last may be shorter. This is common, because clients ask for A and AAAA at the same time.
func (m *Conn) packReplies() []mmsghdr {
	o := &m.out
	count := 0
	vec := 0
	packed := [MaxMessages]bool{}
	for i := range m.replyCount {
		if packed[i] {
			continue
		}

		first := vec
		size := len(m.replies[i])
		o.setDatagram(&vec, m.replies[i])
		for j, full := i+1, false; j < m.replyCount && !full; j++ {
			l := len(m.replies[j])
			alone := vec == first+1
			if packed[j] || !m.sameClient(m.replyTo[i], m.replyTo[j]) || (l > size && !alone) {
				continue
			}
			packed[j] = true
			full = l != size
			o.setDatagram(&vec, m.replies[j])
			if l > size { // the longer one goes first
				o.vecs[first], o.vecs[first+1], size = o.vecs[first+1], o.vecs[first], l
			}
		}

		from := &m.inMsgs[m.replyTo[i]].hdr
		o.setMessage(count, o.vecs[first:vec], from, size)
		count++
	}
	return o.msgs[:count]
}

func (o *outgoingMessages) setDatagram(vec *int, b []byte) {
	o.vecs[*vec].Base = &b[0]
	o.vecs[*vec].SetLen(len(b))
	*vec++
}

// setMessage makes the k-th message out of datagrams of a size, for the sender of another message.
func (o *outgoingMessages) setMessage(k int, datagrams []unix.Iovec, to *unix.Msghdr, size int) {
	h := &o.msgs[k].hdr
	*h = unix.Msghdr{Name: to.Name, Namelen: to.Namelen, Iov: &datagrams[0]}
	h.SetIovlen(len(datagrams))
	if len(datagrams) == 1 {
		return
	}
	c := &o.controls[k]
	c.hdr.Level = unix.IPPROTO_UDP
	c.hdr.Type = unix.UDP_SEGMENT
	c.hdr.SetLen(unix.CmsgLen(2))
	binary.NativeEndian.PutUint16(c.size[:], uint16(size))
	h.Control = (*byte)(unsafe.Pointer(c))
	h.SetControllen(unix.CmsgSpace(2))
}

// sameClient reports whether two messages that were read have one sender.
func (c *Conn) sameClient(i, j int) bool { return i == j || c.senders[i] == c.senders[j] }

// sendUnsegmented sends the datagrams of a message one by one. They may arrive although the whole message could not be sent,
// for example because of a small MTU. It skips datagrams that fail, and returns an error only if the socket is closed.
func (m *Conn) sendUnsegmented(whole *unix.Msghdr) error {
	vecs := unsafe.Slice(whole.Iov, whole.Iovlen)
	if len(vecs) == 1 {
		return nil
	}

	for i := range vecs {
		h := &m.out.single[0].hdr
		*h = unix.Msghdr{Name: whole.Name, Namelen: whole.Namelen, Iov: &vecs[i]}
		h.SetIovlen(1)
		for {
			_, err := m.sendBatch(m.out.single[:])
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
