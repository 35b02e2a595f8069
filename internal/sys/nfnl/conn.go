//go:build linux

package nfnl

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// The send buffer must hold a complete batch, even one that replaces a table with 250,000 endpoints.
const (
	sendBufferSize    = 64 << 20
	receiveBufferSize = 4 << 20
)

// Conn is a netlink socket in one network namespace. It is safe for concurrent use; calls are executed one at a time.
type Conn struct {
	mu  sync.Mutex
	fd  int
	buf []byte
	seq uint32
}

// Open opens a socket in the namespace. This needs CAP_NET_ADMIN there.
func Open(ns netns.NS) (*Conn, error) {
	c := &Conn{buf: make([]byte, dumpBufferSize)}
	if err := ns.Do(c.open); err != nil {
		return nil, fmt.Errorf("open netlink socket for nf_tables in namespace %s: %w", ns, err)
	}
	return c, nil
}

func (c *Conn) open() error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}

	err = cmp.Or(
		setSocketBufferSize(fd, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, sendBufferSize),
		setSocketBufferSize(fd, unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, receiveBufferSize),
		unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_EXT_ACK, 1), // errors come with an explanation
		unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_CAP_ACK, 1), // errors do not repeat the whole request
	)
	if err != nil {
		unix.Close(fd)
		return os.NewSyscallError("setsockopt", err)
	}

	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		unix.Close(fd)
		return os.NewSyscallError("bind", err)
	}

	c.fd = fd
	return nil
}

// setSocketBufferSize sets a buffer size with privilegedOption, such as SO_SNDBUFFORCE, which may exceed the sysctl
// limit. A user namespace forbids that, so it then uses fallbackOption, such as SO_SNDBUF.
func setSocketBufferSize(fd, privilegedOption, fallbackOption, size int) error {
	err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, privilegedOption, size)
	if errors.Is(err, unix.EPERM) {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, fallbackOption, size)
	}
	return err
}

// Close closes the socket. Committed changes stay in the kernel.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd < 0 {
		return nil
	}
	fd := c.fd
	c.fd = -1
	return os.NewSyscallError("close", unix.Close(fd))
}

// dumpBufferSize is large enough to make the kernel send dumps in its largest parts, of 32 KiB (see netlink_dump).
// Smaller parts are slower, because the kernel walks a hash set from its start for each part.
const dumpBufferSize = 64 << 10

// request sends a request, and calls the given function for every part of the response. Only a dump has several parts.
// If a set or table does not exist, the error is ENOENT.
func (c *Conn) request(typ, flags uint16, f Family, req attrs, each func([]byte)) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.seq++
	out := encodeMessage(typ, flags, c.seq, f, req)
	if err := unix.Sendto(c.fd, out, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}

	var interrupted error
	for {
		n, _, err := unix.Recvfrom(c.fd, c.buf, unix.MSG_TRUNC) // n is the full size, even if c.buf is too small
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case n > len(c.buf):
			return fmt.Errorf("response of %d bytes, %d are allowed", n, len(c.buf))
		}

		for m := range decodeMessages(c.buf[:n]) {
			if m.seq != c.seq { // left over from an earlier request
				continue
			}
			if m.Flags&unix.NLM_F_DUMP_INTR != 0 { // read the dump to its end anyway
				interrupted = ErrDumpInterrupted
			}

			switch {
			case m.errno != 0:
				return m.errno
			case m.endsResponse:
				return interrupted
			}

			each(m.Body)
			if flags&unix.NLM_F_DUMP == 0 {
				return nil
			}
		}
	}
}

// retryInterrupted calls f again if a signal or a concurrent change has interrupted it.
func retryInterrupted(f func() error) (err error) {
	const attempts = 10
	for range attempts {
		err = f()
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, ErrDumpInterrupted) {
			break
		}
	}
	return err
}

// Commit applies the batch as one transaction. If the kernel refuses it, the error is an *Error, and nothing was
// applied. If the error is ErrUnknownOutcome, the batch may have been applied. An empty batch does nothing. Commit does
// not change the batch, so it may be sent again.
func (c *Conn) Commit(b *Batch) error {
	if b.err != nil || b.messageCount == 0 {
		return b.err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return retryInterrupted(func() error { return c.commit(b) })
}

// commit sends the batch and reads the responses. The kernel processes a batch during the send call, so all responses
// are already there and no read has to wait.
func (c *Conn) commit(b *Batch) error {
	out := b.wireBytes()
	switch err := unix.Sendto(c.fd, out, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); {
	case errors.Is(err, unix.EMSGSIZE): // too large; report a refusal, so that the caller tries smaller batches
		return &Error{
			Errno:        unix.EMSGSIZE,
			MessageIndex: -1,
			Message:      "commit",
			Reason: fmt.Sprintf("in a user namespace, a transaction of %d bytes needs a higher net.core.wmem_max",
				len(out)),
		}
	case err != nil:
		return fmt.Errorf("nf_tables: send batch of %d bytes: %w", len(out), err)
	}

	// Read all responses. The outcome stays unknown unless the kernel refuses a message or acknowledges the last one.
	var refusal *Error
	outcome := fmt.Errorf("nf_tables: %w", ErrUnknownOutcome)
	for {
		n, _, err := unix.Recvfrom(c.fd, c.buf, unix.MSG_DONTWAIT)
		switch {
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.ENOBUFS): // some responses were lost; others may be left
			continue
		case errors.Is(err, unix.EAGAIN):
			return outcome
		case err != nil:
			return fmt.Errorf("nf_tables: %w: %w", ErrUnknownOutcome, err)
		}

		for m := range decodeMessages(c.buf[:n]) {
			switch {
			case m.errno != 0 && refusal == nil:
				refusal = newError(m, b)
				outcome = refusal
			case m.errno != 0:
				refusal.OtherFailures++
			// the acknowledgement of the batch's last message
			case refusal == nil && m.endsResponse && int(m.seq) == b.messageCount:
				outcome = nil
			}
		}
	}
}
