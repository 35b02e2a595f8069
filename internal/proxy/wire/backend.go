package wire

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Patience is how long a goroutine simply waits. Only after this time does it prepare for a long wait, for example by
// watching the client. Most waits end earlier, and save that work.
const Patience = 100 * time.Millisecond

// Backend is a connection whose reads fail if nothing was read or written for a time.
type Backend struct {
	*Conn
	Silence time.Duration // may be changed before the first Read
	// AckTimeout is how long the other machine may acknowledge nothing. It may be changed before the first Read.
	AckTimeout time.Duration
	// ReadsOn hides from Write that the backend has closed the connection, so that its last bytes are still read.
	ReadsOn bool

	epoch   time.Time
	active  atomic.Int64 // when the last write or pause has ended, since epoch
	pauses  atomic.Int32
	probing bool
	acking  int64         // the value of active for which acknowledge was called
	armed   time.Duration // the deadline for reads, since epoch

	request context.Context // not yet watched; see CloseWith
	unwatch func() bool
}

// NewBackend takes over a TCP connection. The backend may send nothing for read, and take nothing for write.
func NewBackend(c net.Conn, read, write time.Duration) (*Backend, error) {
	conn, err := New(c, write)
	return &Backend{Conn: conn, Silence: read, AckTimeout: time.Minute, epoch: time.Now()}, err
}

func (b *Backend) Read(p []byte) (int, error) {
	if b.probing {
		return b.read(p, true)
	}
	now := time.Since(b.epoch)
	if len(b.ahead) > 0 {
		b.active.Store(int64(now))
	}
	peer := liveness{due: now + b.AckTimeout}
	for end := now + b.Silence; ; {
		next := min(end, peer.due)
		if b.request != nil {
			if watchAt := time.Duration(b.active.Load()) + Patience; watchAt > now {
				next = min(next, watchAt)
			} else {
				b.watch()
			}
		}
		if b.armed < now+Patience/2 || b.armed > next { // one that comes a little early only costs another turn
			if err := b.SetReadDeadline(b.epoch.Add(next)); err != nil {
				return 0, err
			}
			b.armed = next
		}
		n, err := b.Conn.Read(p)
		if !Timeout(err) {
			if n > largeRead {
				b.acknowledge()
			}
			return n, err
		}
		if now = time.Since(b.epoch); b.pauses.Load() > 0 {
			end = now + b.Silence
		} else if end = max(end, time.Duration(b.active.Load())+b.Silence); end <= now {
			return 0, err
		}
		if peer.lost(b, now) {
			return 0, b.failure("read", unix.ETIMEDOUT)
		}
	}
}

// largeRead is the size from which a response counts as a transfer.
const largeRead = 8 << 10

// acknowledge stops the delay of ACKs until the next request. Linux delays them on a connection that takes turns. A
// backend with BBR takes that delay for a slow path, and then paces its responses down to a few MB/s.
func (b *Backend) acknowledge() {
	if asked := b.active.Load(); asked != b.acking {
		b.acking = asked
		_ = b.raw.Control(func(fd uintptr) { // an error shows in the next Read
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1)
		})
	}
}

func (b *Backend) Write(p []byte) (int, error) {
	n, err := b.Conn.Write(p)
	b.active.Store(int64(time.Since(b.epoch)))
	if b.ReadsOn && (errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)) {
		return len(p), nil
	}
	return n, err
}

// Ask makes the next Read send a request first. That Read then knows that no response can be there yet, and waits for
// it without the system call that would find nothing. Only the goroutine that reads may call it, and not below TLS.
func (b *Backend) Ask(request []byte) { b.ahead = request }

// Pause stops the clock for reads until Resume. A backend may be silent while it waits for the rest of a request.
func (b *Backend) Pause() { b.pauses.Add(1) }

// Resume ends one Pause.
func (b *Backend) Resume() {
	b.active.Store(int64(time.Since(b.epoch)))
	b.pauses.Add(-1)
}

// CloseWith closes the connection if the context of a request ends, until Release. Reads begin to watch the context
// when the last write is longer ago than Patience, or at once if it has a deadline. Only the goroutine that reads may
// call these two methods.
func (b *Backend) CloseWith(request context.Context) {
	b.request = request
	if _, limited := request.Deadline(); limited {
		b.watch()
	}
}

func (b *Backend) watch() {
	b.unwatch, b.request = context.AfterFunc(b.request, func() { b.Close() }), nil
}

// Release undoes CloseWith, and reports whether the connection is still open.
func (b *Backend) Release() bool {
	open := b.unwatch == nil || b.unwatch()
	b.request, b.unwatch = nil, nil
	return open
}

// Silent reports whether the backend has neither closed the connection nor sent anything that is not read yet. top is
// the connection itself, or TLS on top of it. The connection is of no use after a negative answer.
func (b *Backend) Silent(top net.Conn, scratch []byte) bool {
	b.probing = true
	n, err := top.Read(scratch)
	b.probing = false
	return n == 0 && Timeout(err)
}
