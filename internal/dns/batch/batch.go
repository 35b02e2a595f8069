// Package batch receives and sends UDP messages many at a time, with one system call for a batch.
//
// segments.go joins the replies to one client, so that they pass through the kernel as one message.
package batch

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// MaxMessages is the largest number of messages in a batch. More are not faster.
const MaxMessages = 32

// mmsghdr is the kernel's struct mmsghdr: a message, and how many bytes of it there are.
type mmsghdr struct {
	hdr    unix.Msghdr
	length uint32
	_      [4]byte
}

// Conn reads questions from a UDP socket and writes the replies, with recvmmsg and sendmmsg. It allocates nothing after
// New, while golang.org/x/net allocates an address for each message. It uses raw system calls, because the socket never
// blocks, and because the runtime takes the processor away from other calls after 20 µs, which is less than a batch
// takes. It belongs to one goroutine.
type Conn struct {
	raw        syscall.RawConn
	inMsgs     [MaxMessages]mmsghdr
	inVecs     [MaxMessages]unix.Iovec
	senders    [MaxMessages]unix.RawSockaddrInet6 // IPv4 addresses fit too
	inBufs     [MaxMessages][]byte
	replies    [MaxMessages][]byte
	replyTo    [MaxMessages]int // index of the message that each reply answers
	replyCount int              // of replies
	out        outgoingMessages

	recvmmsg, sendmmsg func(fd uintptr) bool // made once: closures allocate
	sending            []mmsghdr             // for transmit
	lastCount          int                   // of the last call
	lastErrno          syscall.Errno
}

// New returns a Conn for messages of at most size bytes.
func New(conn *net.UDPConn, size int) (*Conn, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	m := &Conn{raw: raw}
	for i := range MaxMessages {
		m.inBufs[i], m.replies[i] = make([]byte, size), make([]byte, 0, size)
		m.inVecs[i].Base = &m.inBufs[i][0]
		m.inVecs[i].SetLen(size)
		m.inMsgs[i].hdr.Iov = &m.inVecs[i]
		m.inMsgs[i].hdr.SetIovlen(1)
		m.inMsgs[i].hdr.Name = (*byte)(unsafe.Pointer(&m.senders[i]))
	}

	m.recvmmsg = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&m.inMsgs[0])), MaxMessages, 0, 0, 0)
		m.lastCount = int(n)
		m.lastErrno = errno
		return errno != unix.EAGAIN
	}

	m.sendmmsg = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&m.sending[0])),
			uintptr(len(m.sending)), 0, 0, 0)
		m.lastCount = int(n)
		m.lastErrno = errno
		return errno != unix.EAGAIN
	}
	return m, nil
}

// Read waits for messages and returns how many there are. It fails with net.ErrClosed when the socket is closed.
func (c *Conn) Read() (int, error) {
	c.replyCount = 0
	for i := range c.inMsgs {
		c.inMsgs[i].hdr.Namelen = unix.SizeofSockaddrInet6
	}

	for {
		if err := c.raw.Read(c.recvmmsg); err != nil {
			return 0, err
		}
		switch c.lastErrno {
		case 0:
			return c.lastCount, nil
		case unix.EINTR:
		default:
			return 0, c.lastErrno
		}
	}
}

// Message is the i-th that was read. It is valid until the next Read.
func (c *Conn) Message(i int) []byte { return c.inBufs[i][:c.inMsgs[i].length] }

// Sender is the address of the i-th message that was read.
func (c *Conn) Sender(i int) netip.AddrPort {
	addr := &c.senders[i]
	port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&addr.Port))[:])
	if addr.Family == unix.AF_INET {
		addr4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(addr))
		return netip.AddrPortFrom(netip.AddrFrom4(addr4.Addr), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16(addr.Addr).Unmap(), port)
}

// ReplyBuffer returns an empty buffer for the next reply.
func (c *Conn) ReplyBuffer() []byte { return c.replies[c.replyCount][:0] }

// QueueReply adds a reply to the i-th message that was read. b must not be empty, and belongs to the Conn until the
// next Read.
func (c *Conn) QueueReply(i int, reply []byte) {
	c.replies[c.replyCount], c.replyTo[c.replyCount] = reply, i
	c.replyCount++
}

// Flush sends all replies. It skips a reply that cannot be sent, for example because its client is unreachable. It
// fails with net.ErrClosed when the socket is closed.
func (c *Conn) Flush() error {
	for rest := c.packReplies(); len(rest) > 0; {
		sent, err := c.sendBatch(rest)
		switch {
		case err == nil:
			rest = rest[sent:]
		case errors.Is(err, net.ErrClosed):
			return err
		case !errors.Is(err, unix.EINTR):
			if err := c.sendUnsegmented(&rest[0].hdr); err != nil {
				return err
			}
			rest = rest[1:]
		}
	}
	return nil
}

// sendBatch is one call of sendmmsg, which waits for room in the socket. It returns how many messages were sent.
func (c *Conn) sendBatch(msgs []mmsghdr) (sent int, err error) {
	c.sending = msgs
	if err := c.raw.Write(c.sendmmsg); err != nil {
		return 0, err
	}
	if c.lastErrno != 0 {
		return 0, c.lastErrno
	}
	return c.lastCount, nil
}
