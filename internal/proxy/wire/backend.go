package wire

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// SlowPathDelay is how long a goroutine simply waits. Only after this time does it prepare for a long wait, for example
// by watching the client. Most waits end earlier, and save that work.
const SlowPathDelay = 100 * time.Millisecond

// BackendConn is a connection whose reads fail if nothing was read or written for a time.
type BackendConn struct {
	*Conn
	ReadTimeout time.Duration // may be changed before the first Read
	// AckTimeout is how long the other machine may acknowledge nothing. It may be changed before the first Read.
	AckTimeout time.Duration
	// IgnoreCloseOnWrite hides from Write that the backend has closed the connection, so that its last bytes are still
	// read.
	IgnoreCloseOnWrite bool

	epoch           time.Time
	lastActiveAt    atomic.Int64 // when the last write or pause has ended, since epoch
	pauseCount      atomic.Int32
	nonBlockingRead bool
	quickAckAt      int64         // the value of active for which acknowledge was called
	readDeadlineAt  time.Duration // the deadline for reads, since epoch

	pendingCtx context.Context // not yet watched; see WatchContext
	unwatch    func() bool
}

// NewBackendConn takes over a TCP connection. The backend may send nothing for read, and take nothing for write.
func NewBackendConn(c net.Conn, readTimeout, writeTimeout time.Duration) (*BackendConn, error) {
	conn, err := New(c, writeTimeout)
	return &BackendConn{Conn: conn, ReadTimeout: readTimeout, AckTimeout: time.Minute, epoch: time.Now()}, err
}

func (b *BackendConn) Read(p []byte) (int, error) {
	if b.nonBlockingRead {
		return b.read(p, true)
	}

	now := time.Since(b.epoch)
	if len(b.deferredWrite) > 0 {
		b.lastActiveAt.Store(int64(now))
	}

	peer := livenessCheck{nextCheckAt: now + b.AckTimeout}
	for timeoutAt := now + b.ReadTimeout; ; {
		wakeAt := min(timeoutAt, peer.nextCheckAt)
		if b.pendingCtx != nil {
			if watchAt := time.Duration(b.lastActiveAt.Load()) + SlowPathDelay; watchAt > now {
				wakeAt = min(wakeAt, watchAt)
			} else {
				b.startWatching()
			}
		}

		if b.readDeadlineAt < now+SlowPathDelay/2 || b.readDeadlineAt > wakeAt { // one that comes a little early only costs another turn
			if err := b.SetReadDeadline(b.epoch.Add(wakeAt)); err != nil {
				return 0, err
			}
			b.readDeadlineAt = wakeAt
		}

		n, err := b.Conn.Read(p)
		if !IsTimeout(err) {
			if n > largeReadSize {
				b.enableQuickAck()
			}
			return n, err
		}

		now = time.Since(b.epoch)
		if b.pauseCount.Load() > 0 {
			timeoutAt = now + b.ReadTimeout
		} else {
			timeoutAt = max(timeoutAt, time.Duration(b.lastActiveAt.Load())+b.ReadTimeout)
			if timeoutAt <= now {
				return 0, err
			}
		}

		if peer.isPeerDead(b, now) {
			return 0, b.opError("read", unix.ETIMEDOUT)
		}
	}
}

// largeReadSize is the size from which a response counts as a transfer.
const largeReadSize = 8 << 10

// enableQuickAck stops the delay of ACKs until the next request. Linux delays them on a connection that takes turns. A
// backend with BBR takes that delay for a slow path, and then paces its responses down to a few MB/s.
func (b *BackendConn) enableQuickAck() {
	if activeAt := b.lastActiveAt.Load(); activeAt != b.quickAckAt {
		b.quickAckAt = activeAt
		_ = b.raw.Control(func(fd uintptr) { // an error shows in the next Read
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1)
		})
	}
}

func (b *BackendConn) Write(p []byte) (int, error) {
	n, err := b.Conn.Write(p)
	b.lastActiveAt.Store(int64(time.Since(b.epoch)))
	if b.IgnoreCloseOnWrite && (errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)) {
		return len(p), nil
	}
	return n, err
}

// WriteOnNextRead makes the next Read send a request first. That Read then knows that no response can be there yet, and
// waits for it without the system call that would find nothing. Only the goroutine that reads may call it, and not
// below TLS.
func (b *BackendConn) WriteOnNextRead(request []byte) { b.deferredWrite = request }

// PauseReadTimeout stops the clock for reads until Resume. A backend may be silent while it waits for the rest of a
// request.
func (b *BackendConn) PauseReadTimeout() { b.pauseCount.Add(1) }

// ResumeReadTimeout ends one Pause.
func (b *BackendConn) ResumeReadTimeout() {
	b.lastActiveAt.Store(int64(time.Since(b.epoch)))
	b.pauseCount.Add(-1)
}

// WatchContext closes the connection if the context of a request ends, until Release. Reads begin to watch the context
// when the last write is longer ago than Patience, or at once if it has a deadline. Only the goroutine that reads may
// call these two methods.
func (b *BackendConn) WatchContext(ctx context.Context) {
	b.pendingCtx = ctx
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		b.startWatching()
	}
}

func (b *BackendConn) startWatching() {
	b.unwatch = context.AfterFunc(b.pendingCtx, func() { b.Close() })
	b.pendingCtx = nil
}

// UnwatchContext undoes WatchContext, and reports whether the connection is still open.
func (b *BackendConn) UnwatchContext() bool {
	open := b.unwatch == nil || b.unwatch()
	b.pendingCtx, b.unwatch = nil, nil
	return open
}

// IsReusable reports whether the backend has neither closed the connection nor sent anything that is not read yet. top
// is the connection itself, or TLS on top of it. The connection is of no use after a negative answer.
func (b *BackendConn) IsReusable(top net.Conn, scratch []byte) bool {
	b.nonBlockingRead = true
	n, err := top.Read(scratch)
	b.nonBlockingRead = false
	return n == 0 && IsTimeout(err)
}
