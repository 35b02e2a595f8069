// Package wire implements the proxy's TCP connections, underneath TLS and HTTP. They time out when the peer stalls, and
// close without losing the last response.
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

// Conn is a TCP connection whose writes fail if the peer accepts no data for a while.
//
// It uses raw system calls that bypass the Go scheduler, which is safe because they never block. The scheduler would
// treat a write longer than 20 µs as blocked, and needlessly wake another thread.
type Conn struct {
	net.Conn
	raw              syscall.RawConn
	writeTimeout     time.Duration
	hasWriteDeadline atomic.Bool // the caller has set a write deadline, which overrides writeTimeout

	readState, writeState ioState
	deferredWrite         []byte           // sent at the start of the next Read
	tryRecvOnce           func(fd uintptr) // wraps tryRecv; created once, to avoid an allocation per read
}

// ioState is the state of one Read or Write. It lives in the Conn because a local variable would escape to the heap on
// every call.
type ioState struct {
	mu         sync.Mutex
	buf        []byte
	n          int
	errno      syscall.Errno
	hasBlocked bool
	trySyscall func(fd uintptr) (done bool)
}

// New wraps a TCP connection. writeTimeout is how long the peer may accept no data.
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
	w.readState.trySyscall = w.tryRecv
	w.writeState.trySyscall = w.trySend
	w.tryRecvOnce = func(fd uintptr) { w.tryRecv(fd) }
	return w, nil
}

// Values for the noWait argument of Conn.read.
const (
	readBlocking    = false
	readNonBlocking = true
)

func (c *Conn) Read(p []byte) (int, error) { return c.read(p, readBlocking) }

// read sends any deferred write, then reads into p. With noWait it returns os.ErrDeadlineExceeded instead of blocking.
func (c *Conn) read(p []byte, noWait bool) (n int, err error) {
	t := &c.readState
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(p) == 0 {
		return 0, nil
	}

	// Both branches call tryRecv, which stores its result in t.n and t.errno. Only raw.Read waits and retries.
	t.buf = p
	if noWait {
		err = c.raw.Control(c.tryRecvOnce)
	} else {
		err = c.raw.Read(t.trySyscall)
	}

	// If the request from WriteOnNextRead was not sent completely, send the rest with Write, which can block. Then read
	// again.
	if rest := c.deferredWrite; len(rest) > 0 {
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
	case t.errno == unix.EAGAIN: // noWait, and no data has arrived
		return 0, os.ErrDeadlineExceeded
	case t.errno != 0:
		return 0, c.opError("read", t.errno)
	case t.n == 0:
		return 0, io.EOF
	}
	return t.n, nil
}

// tryRecv is the syscall.RawConn callback for reading. It returns false to wait until the socket is readable.
func (c *Conn) tryRecv(fd uintptr) (done bool) {
	t := &c.readState
	if len(c.deferredWrite) > 0 {
		return c.trySendDeferred(fd)
	}
	t.n, t.errno = socketSyscall(unix.SYS_RECVFROM, fd, t.buf, 0)
	return t.errno != unix.EAGAIN
}

// trySendDeferred sends as much of the request from BackendConn.WriteOnNextRead as the socket accepts without blocking.
// It reports whether anything is left.
func (c *Conn) trySendDeferred(fd uintptr) (incomplete bool) {
	if n, errno := socketSyscall(unix.SYS_SENDTO, fd, c.deferredWrite, unix.MSG_NOSIGNAL); errno == 0 {
		c.deferredWrite = c.deferredWrite[n:]
	}
	return len(c.deferredWrite) > 0
}

// Write sends p, and fails if the peer accepts no data for writeTimeout.
func (c *Conn) Write(p []byte) (int, error) {
	t := &c.writeState
	t.mu.Lock()
	defer t.mu.Unlock()

	// raw.Write calls trySend until t.buf is empty or an error occurs.
	t.buf = p
	t.errno = 0
	t.hasBlocked = false
	err := c.raw.Write(t.trySyscall)
	n := len(p) - len(t.buf)
	t.buf = nil

	if err == nil && t.errno != 0 {
		err = c.opError("write", t.errno)
	}
	// If the write had to wait, trySend has set a deadline. Clear it, or it would make a later Write fail.
	if err == nil && t.hasBlocked && !c.hasWriteDeadline.Load() {
		err = c.Conn.SetWriteDeadline(time.Time{})
	}
	return n, err
}

// trySend is the syscall.RawConn callback for writing. It sets the write deadline only when it has to wait, which most
// writes never do.
func (c *Conn) trySend(fd uintptr) (done bool) {
	t := &c.writeState
	for progress := false; len(t.buf) > 0; progress = true {
		n, errno := socketSyscall(unix.SYS_SENDTO, fd, t.buf, unix.MSG_NOSIGNAL)
		if errno == unix.EAGAIN {
			// The send buffer is full. Start the write timeout, or restart it if the peer has accepted more data.
			if (progress || !t.hasBlocked) && !c.hasWriteDeadline.Load() {
				t.hasBlocked = true
				_ = c.Conn.SetWriteDeadline(time.Now().Add(c.writeTimeout)) // if this fails, so does the wait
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

// socketSyscall calls recvfrom or sendto, and retries on EINTR.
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

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetWriteDeadline implements net.Conn. A non-zero deadline overrides the write timeout.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.hasWriteDeadline.Store(!t.IsZero())
	return c.Conn.SetWriteDeadline(t)
}

// CloseWrite half-closes the connection.
func (c *Conn) CloseWrite() error { return CloseWrite(c.Conn) }

// IsTimeout reports whether err was caused by an expired deadline.
func IsTimeout(err error) bool { return err != nil && errors.Is(err, os.ErrDeadlineExceeded) }

// ExpiredDeadline returns a time in the past. Setting it as a deadline interrupts blocked I/O.
func ExpiredDeadline() time.Time { return time.Unix(1, 0) }

// ToAddrPort converts a TCP or UDP address, and unmaps IPv4-mapped addresses. It returns the zero value for other
// types.
func ToAddrPort(a net.Addr) netip.AddrPort {
	ip, ok := a.(interface{ AddrPort() netip.AddrPort })
	if !ok {
		return netip.AddrPort{}
	}
	addrPort := ip.AddrPort()
	return netip.AddrPortFrom(addrPort.Addr().Unmap(), addrPort.Port())
}
