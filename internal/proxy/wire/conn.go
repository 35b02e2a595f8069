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
	raw      syscall.RawConn
	stall    time.Duration
	deadline atomic.Bool // the user has set one for writes, which counts instead of stall

	in, out transfer
	ahead   []byte           // goes out with the next Read
	once    func(fd uintptr) // tries to receive; like transfer.attempt, it is made only once
}

// transfer is the state of one Read or Write. It is no local variable, because that would need an allocation each time.
type transfer struct {
	mu      sync.Mutex
	rest    []byte
	n       int
	errno   syscall.Errno
	waited  bool
	attempt func(fd uintptr) (done bool)
}

// New takes over a TCP connection. stall is how long the other side may take nothing.
func New(c net.Conn, stall time.Duration) (*Conn, error) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return nil, errors.New("the connection is no socket")
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	w := &Conn{Conn: c, raw: raw, stall: stall}
	w.in.attempt, w.out.attempt = w.receive, w.send
	w.once = func(fd uintptr) { w.receive(fd) }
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

	t.rest = p
	if noWait {
		err = c.raw.Control(c.once)
	} else {
		err = c.raw.Read(t.attempt)
	}

	if rest := c.ahead; len(rest) > 0 { // Write can wait for room, and names an error
		c.ahead = nil
		if err == nil || IsTimeout(err) {
			_, err = c.Write(rest)
		}
		if err == nil {
			err = c.raw.Read(t.attempt)
		}
	}

	c.ahead = nil
	t.rest = nil
	switch {
	case err != nil:
		return 0, err
	case t.errno == unix.EAGAIN:
		return 0, os.ErrDeadlineExceeded
	case t.errno != 0:
		return 0, c.failure("read", t.errno)
	case t.n == 0:
		return 0, io.EOF
	}
	return t.n, nil
}

func (c *Conn) receive(fd uintptr) (done bool) {
	t := &c.in
	if len(c.ahead) > 0 {
		return c.sendAhead(fd)
	}
	t.n, t.errno = call(unix.SYS_RECVFROM, fd, t.rest, 0)
	return t.errno != unix.EAGAIN
}

// sendAhead begins a Read by sending, and reports whether something is left; see Backend.WriteOnNextRead.
func (c *Conn) sendAhead(fd uintptr) (left bool) {
	if n, errno := call(unix.SYS_SENDTO, fd, c.ahead, unix.MSG_NOSIGNAL); errno == 0 {
		c.ahead = c.ahead[n:]
	}
	return len(c.ahead) > 0
}

func (c *Conn) Write(p []byte) (int, error) {
	t := &c.out
	t.mu.Lock()
	defer t.mu.Unlock()

	t.rest = p
	t.errno = 0
	t.waited = false
	err := c.raw.Write(t.attempt)
	n := len(p) - len(t.rest)
	t.rest = nil
	if err == nil && t.errno != 0 {
		err = c.failure("write", t.errno)
	}
	if err == nil && t.waited && !c.deadline.Load() {
		err = c.Conn.SetWriteDeadline(time.Time{})
	}
	return n, err
}

// send sets a deadline only when it has to wait, which most writes never do.
func (c *Conn) send(fd uintptr) (done bool) {
	t := &c.out
	for progress := false; len(t.rest) > 0; progress = true {
		n, errno := call(unix.SYS_SENDTO, fd, t.rest, unix.MSG_NOSIGNAL)
		if errno == unix.EAGAIN {
			if (progress || !t.waited) && !c.deadline.Load() {
				t.waited = true
				_ = c.Conn.SetWriteDeadline(time.Now().Add(c.stall)) // an error ends the wait as well
			}
			return false
		}
		t.errno = errno
		if errno != 0 {
			break
		}
		t.rest = t.rest[n:]
	}
	return true
}

// call makes the system call recvfrom or sendto.
func call(trap, fd uintptr, p []byte, flags uintptr) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)), flags, 0, 0)
		if errno != unix.EINTR {
			return int(n), errno
		}
	}
}

func (c *Conn) failure(op string, errno syscall.Errno) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: errno}
}

// SetDeadline is for net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetWriteDeadline is for net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.deadline.Store(!t.IsZero())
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
	at := ip.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}
