// Package batch receives and sends UDP messages in batches, with one system call per batch.
//
// Where possible, replies to the same client pass through the kernel as a single message; see segments.go.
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

// MaxMessages is the maximum number of messages in a batch. Larger batches are no faster.
const MaxMessages = 32

// mmsghdr mirrors the kernel's struct mmsghdr: a message header and the number of bytes transferred.
type mmsghdr struct {
	hdr    unix.Msghdr
	length uint32
	_      [4]byte
}

// Conn reads queries from a UDP socket with recvmmsg, and writes the replies with sendmmsg. It is not safe for
// concurrent use.
//
// Conn does not allocate after New, unlike golang.org/x/net, which allocates an address for each message. It makes raw
// system calls, which is safe because the socket never blocks. With ordinary calls, the Go scheduler would hand the CPU
// to another thread after 20 µs, and a batch takes longer than that.
type Conn struct {
	rawConn syscall.RawConn

	// The received messages.
	inMsgs  [MaxMessages]mmsghdr
	inVecs  [MaxMessages]unix.Iovec
	senders [MaxMessages]unix.RawSockaddrInet6 // also large enough for IPv4 addresses
	inBufs  [MaxMessages][]byte

	// The queued replies.
	replies           [MaxMessages][]byte
	queryIndexOfReply [MaxMessages]int // index of the message that each reply answers
	replyCount        int
	out               outgoingMessages

	// recvmmsg and sendmmsg are the callbacks for rawConn. They are created once, because a new closure would allocate.
	// The fields below carry their input and results.
	recvmmsg, sendmmsg func(fd uintptr) bool
	msgsToSend         []mmsghdr     // input of sendmmsg
	lastMsgCount       int           // number of messages that the last system call transferred
	lastErrno          syscall.Errno // error of the last system call
}

// New returns a Conn for messages of at most size bytes.
func New(conn *net.UDPConn, size int) (*Conn, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	c := &Conn{rawConn: raw}
	for i := range MaxMessages {
		c.inBufs[i] = make([]byte, size)
		c.replies[i] = make([]byte, 0, size)

		// Tell the kernel where to store message i and the address of its sender.
		c.inVecs[i].Base = &c.inBufs[i][0]
		c.inVecs[i].SetLen(size)
		c.inMsgs[i].hdr.Iov = &c.inVecs[i]
		c.inMsgs[i].hdr.SetIovlen(1)
		c.inMsgs[i].hdr.Name = (*byte)(unsafe.Pointer(&c.senders[i]))
	}

	// These are callbacks for RawConn. Returning false makes Go wait until the socket is ready, and call them again.
	c.recvmmsg = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd,
			uintptr(unsafe.Pointer(&c.inMsgs[0])), MaxMessages, 0, 0, 0)
		c.lastMsgCount = int(n)
		c.lastErrno = errno
		return errno != unix.EAGAIN
	}
	c.sendmmsg = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd,
			uintptr(unsafe.Pointer(&c.msgsToSend[0])), uintptr(len(c.msgsToSend)), 0, 0, 0)
		c.lastMsgCount = int(n)
		c.lastErrno = errno
		return errno != unix.EAGAIN
	}
	return c, nil
}

// Read waits for messages and returns how many there are. It fails with net.ErrClosed when the socket is closed.
func (c *Conn) Read() (int, error) {
	c.replyCount = 0
	// The kernel overwrites Namelen with the size of each sender's address, so reset it.
	for i := range c.inMsgs {
		c.inMsgs[i].hdr.Namelen = unix.SizeofSockaddrInet6
	}

	for {
		if err := c.rawConn.Read(c.recvmmsg); err != nil {
			return 0, err
		}
		switch c.lastErrno {
		case 0:
			return c.lastMsgCount, nil
		case unix.EINTR:
			continue
		default:
			return 0, c.lastErrno
		}
	}
}

// Message returns the i-th message of the last Read. It is valid until the next Read.
func (c *Conn) Message(i int) []byte { return c.inBufs[i][:c.inMsgs[i].length] }

// Sender returns the source address of the i-th message of the last Read.
func (c *Conn) Sender(i int) netip.AddrPort {
	addr := &c.senders[i]
	port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&addr.Port))[:]) // stored in network byte order
	if addr.Family == unix.AF_INET {
		addr4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(addr))
		return netip.AddrPortFrom(netip.AddrFrom4(addr4.Addr), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16(addr.Addr).Unmap(), port)
}

// ReplyBuffer returns an empty buffer for the next reply.
func (c *Conn) ReplyBuffer() []byte { return c.replies[c.replyCount][:0] }

// QueueReply queues a reply to the i-th message of the last Read. The reply must not be empty, and the Conn owns it
// until the next Read.
func (c *Conn) QueueReply(i int, reply []byte) {
	c.replies[c.replyCount], c.queryIndexOfReply[c.replyCount] = reply, i
	c.replyCount++
}

// Flush sends all queued replies. It skips a reply that cannot be sent, for example because its client is unreachable.
// It fails with net.ErrClosed when the socket is closed.
func (c *Conn) Flush() error {
	unsent := c.packReplies()
	for len(unsent) > 0 {
		sent, err := c.sendBatch(unsent)
		switch {
		case err == nil:
			unsent = unsent[sent:]
		case errors.Is(err, net.ErrClosed):
			return err
		case errors.Is(err, unix.EINTR):
			continue
		default: // the first unsent message has failed; send its datagrams one by one instead
			if err := c.sendUnsegmented(&unsent[0].hdr); err != nil {
				return err
			}
			unsent = unsent[1:]
		}
	}
	return nil
}

// sendBatch calls sendmmsg once the socket has room, and returns how many messages were sent.
func (c *Conn) sendBatch(msgs []mmsghdr) (sent int, err error) {
	c.msgsToSend = msgs
	if err := c.rawConn.Write(c.sendmmsg); err != nil {
		return 0, err
	}
	if c.lastErrno != 0 {
		return 0, c.lastErrno
	}
	return c.lastMsgCount, nil
}
