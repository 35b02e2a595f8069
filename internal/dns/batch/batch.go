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
	hdr unix.Msghdr
	n   uint32
	_   [4]byte
}

// Conn reads questions from a UDP socket and writes the replies, with recvmmsg and sendmmsg. It allocates nothing after
// New, while golang.org/x/net allocates an address for each message. It uses raw system calls, because the socket never
// blocks, and because the runtime takes the processor away from other calls after 20 µs, which is less than a batch
// takes. It belongs to one goroutine.
type Conn struct {
	raw     syscall.RawConn
	in      [MaxMessages]mmsghdr
	inVec   [MaxMessages]unix.Iovec
	from    [MaxMessages]unix.RawSockaddrInet6 // IPv4 addresses fit too
	bufs    [MaxMessages][]byte
	replies [MaxMessages][]byte
	to      [MaxMessages]int // index of the message that each reply answers
	count   int              // of replies
	out     outgoingMessages

	receive, transmit func(fd uintptr) bool // made once: closures allocate
	sending           []mmsghdr             // for transmit
	n                 int                   // of the last call
	errno             syscall.Errno
}

// New returns a Conn for messages of at most size bytes.
func New(c *net.UDPConn, size int) (*Conn, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}

	m := &Conn{raw: raw}
	for i := range MaxMessages {
		m.bufs[i], m.replies[i] = make([]byte, size), make([]byte, 0, size)
		m.inVec[i].Base = &m.bufs[i][0]
		m.inVec[i].SetLen(size)
		m.in[i].hdr.Iov = &m.inVec[i]
		m.in[i].hdr.SetIovlen(1)
		m.in[i].hdr.Name = (*byte)(unsafe.Pointer(&m.from[i]))
	}

	m.receive = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&m.in[0])), MaxMessages, 0, 0, 0)
		m.n = int(n)
		m.errno = errno
		return errno != unix.EAGAIN
	}

	m.transmit = func(fd uintptr) bool {
		n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&m.sending[0])),
			uintptr(len(m.sending)), 0, 0, 0)
		m.n = int(n)
		m.errno = errno
		return errno != unix.EAGAIN
	}
	return m, nil
}

// Read waits for messages and returns how many there are. It fails with net.ErrClosed when the socket is closed.
func (m *Conn) Read() (int, error) {
	m.count = 0
	for i := range m.in {
		m.in[i].hdr.Namelen = unix.SizeofSockaddrInet6
	}

	for {
		if err := m.raw.Read(m.receive); err != nil {
			return 0, err
		}
		switch m.errno {
		case 0:
			return m.n, nil
		case unix.EINTR:
		default:
			return 0, m.errno
		}
	}
}

// Message is the i-th that was read. It is valid until the next Read.
func (m *Conn) Message(i int) []byte { return m.bufs[i][:m.in[i].n] }

// Sender is the address of the i-th message that was read.
func (m *Conn) Sender(i int) netip.AddrPort {
	a := &m.from[i]
	port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&a.Port))[:])
	if a.Family == unix.AF_INET {
		a4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(a))
		return netip.AddrPortFrom(netip.AddrFrom4(a4.Addr), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), port)
}

// ReplyBuffer returns an empty buffer for the next reply.
func (m *Conn) ReplyBuffer() []byte { return m.replies[m.count][:0] }

// QueueReply adds a reply to the i-th message that was read. b must not be empty, and belongs to the Conn until the
// next Read.
func (m *Conn) QueueReply(i int, b []byte) {
	m.replies[m.count], m.to[m.count] = b, i
	m.count++
}

// Flush sends all replies. It skips a reply that cannot be sent, for example because its client is unreachable. It
// fails with net.ErrClosed when the socket is closed.
func (m *Conn) Flush() error {
	for rest := m.pack(); len(rest) > 0; {
		sent, err := m.send(rest)
		switch {
		case err == nil:
			rest = rest[sent:]
		case errors.Is(err, net.ErrClosed):
			return err
		case !errors.Is(err, unix.EINTR):
			if err := m.sendSingly(&rest[0].hdr); err != nil {
				return err
			}
			rest = rest[1:]
		}
	}
	return nil
}

// send is one call of sendmmsg, which waits for room in the socket. It returns how many messages were sent.
func (m *Conn) send(all []mmsghdr) (sent int, err error) {
	m.sending = all
	if err := m.raw.Write(m.transmit); err != nil {
		return 0, err
	}
	if m.errno != 0 {
		return 0, m.errno
	}
	return m.n, nil
}
