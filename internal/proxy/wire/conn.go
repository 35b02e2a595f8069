// Package wire has the TCP connections of the proxy, below TLS and below both HTTP engines. They end when the other
// side is silent for too long, and close without losing the last response.
package wire

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Conn is a TCP connection whose writes fail if the other side takes nothing for a time.
//
// It makes its system calls without telling Go's scheduler, because they never block. The scheduler would take a
// write that lasts more than 20 µs for a blocked one, and wake another thread for nothing.
type Conn struct {
	net.Conn
	raw              syscall.RawConn
	writeTimeout     time.Duration
	hasWriteDeadline atomic.Bool // the user has set one for writes, which counts instead of stall

	in, out       ioState
	deferredWrite []byte           // goes out with the next Read
	recvOnce      func(fd uintptr) // tries to receive; like transfer.trySyscall, it is made only once
}

// ioState is the state of one Read or Write. It is no local variable, because that would need an allocation each time.
type ioState struct {
	mu         sync.Mutex
	buf        []byte
	n          int
	errno      syscall.Errno
	waited     bool
	trySyscall func(fd uintptr) (done bool)
}

// New takes over a TCP connection. stall is how long the other side may take nothing.
func New(c net.Conn, writeTimeout time.Duration) (*Conn, error) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return nil, errors.New("the connection is no socket")
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	w := &Conn{Conn: c, raw: raw, writeTimeout: writeTimeout}
	w.in.trySyscall, w.out.trySyscall = w.tryRecv, w.trySend
	w.recvOnce = func(fd uintptr) { w.tryRecv(fd) }
	return w, nil
}

func (c *Conn) Read(p []byte) (int, error) { return c.read(p, false) }

// read returns os.ErrDeadlineExceeded in the place of waiting, if noWait is set.
func (c *Conn) read(p []byte, noWait bool) (n int, err error) {
	t := &c.in
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(p) == 0 {
		return 0, nil
	}

	t.buf = p
	if noWait {
		err = c.raw.Control(c.recvOnce)
	} else {
		err = c.raw.Read(t.trySyscall)
	}

	if rest := c.deferredWrite; len(rest) > 0 { // Write can wait for room, and names an error
		c.deferredWrite = nil
		if err == nil || IsTimeout(err) {
			_, err = c.Write(rest)
		}
		if err == nil {
			err = c.raw.Read(t.trySyscall)
		}
	}

	c.deferredWrite = nil
	t.buf = nil
	switch {
	case err != nil:
		return 0, err
	case t.errno == unix.EAGAIN:
		return 0, os.ErrDeadlineExceeded
	case t.errno != 0:
		return 0, c.opError("read", t.errno)
	case t.n == 0:
		return 0, io.EOF
	}
	return t.n, nil
}

func (c *Conn) tryRecv(fd uintptr) (done bool) {
	t := &c.in
	if len(c.deferredWrite) > 0 {
		return c.trySendDeferred(fd)
	}
	t.n, t.errno = socketSyscall(unix.SYS_RECVFROM, fd, t.buf, 0)
	return t.errno != unix.EAGAIN
}

// trySendDeferred begins a Read by sending, and reports whether something is left; see Backend.WriteOnNextRead.
func (c *Conn) trySendDeferred(fd uintptr) (incomplete bool) {
	if n, errno := socketSyscall(unix.SYS_SENDTO, fd, c.deferredWrite, unix.MSG_NOSIGNAL); errno == 0 {
		c.deferredWrite = c.deferredWrite[n:]
	}
	return len(c.deferredWrite) > 0
}

func (c *Conn) Write(p []byte) (int, error) {
	t := &c.out
	t.mu.Lock()
	defer t.mu.Unlock()

	t.buf = p
	t.errno = 0
	t.waited = false
	err := c.raw.Write(t.trySyscall)
	n := len(p) - len(t.buf)
	t.buf = nil
	if err == nil && t.errno != 0 {
		err = c.opError("write", t.errno)
	}
	if err == nil && t.waited && !c.hasWriteDeadline.Load() {
		err = c.Conn.SetWriteDeadline(time.Time{})
	}
	return n, err
}

// trySend sets a deadline only when it has to wait, which most writes never do.
func (c *Conn) trySend(fd uintptr) (done bool) {
	t := &c.out
	for progress := false; len(t.buf) > 0; progress = true {
		n, errno := socketSyscall(unix.SYS_SENDTO, fd, t.buf, unix.MSG_NOSIGNAL)
		if errno == unix.EAGAIN {
			if (progress || !t.waited) && !c.hasWriteDeadline.Load() {
				t.waited = true
				_ = c.Conn.SetWriteDeadline(time.Now().Add(c.writeTimeout)) // an error ends the wait as well
			}
			return false
		}
		t.errno = errno
		if errno != 0 {
			break
		}
		t.buf = t.buf[n:]
	}
	return true
}

// socketSyscall makes the system call recvfrom or sendto.
func socketSyscall(trap, fd uintptr, p []byte, flags uintptr) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), flags, 0, 0)
		if errno != unix.EINTR {
			return int(n), errno
		}
	}
}

func (c *Conn) opError(op string, errno syscall.Errno) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: errno}
}

// SetDeadline is for net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetWriteDeadline is for net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.hasWriteDeadline.Store(!t.IsZero())
	return c.Conn.SetWriteDeadline(t)
}

// CloseWrite tells the other side that no more comes.
func (c *Conn) CloseWrite() error { return CloseWrite(c.Conn) }

// IsTimeout reports whether an error comes from a deadline.
func IsTimeout(err error) bool { return err != nil && errors.Is(err, os.ErrDeadlineExceeded) }

// ExpiredDeadline is a deadline that ends a wait at once.
func ExpiredDeadline() time.Time { return time.Unix(1, 0) }

// ToAddrPort returns the address of a TCP or UDP socket, with IPv4 unmapped; the zero value for any other.
func ToAddrPort(a net.Addr) netip.AddrPort {
	ip, ok := a.(interface{ AddrPort() netip.AddrPort })
	if !ok {
		return netip.AddrPort{}
	}
	addrPort := ip.AddrPort()
	return netip.AddrPortFrom(addrPort.Addr().Unmap(), addrPort.Port())
}
