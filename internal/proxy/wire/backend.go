package wire

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// LongWaitThreshold is how long a goroutine blocks before it prepares for a long wait, for example by watching for a
// client disconnect. Most waits end sooner and so avoid that cost.
const LongWaitThreshold = 100 * time.Millisecond

// BackendConn is a connection to a backend. Its reads time out when nothing has been read or written for ReadTimeout.
type BackendConn struct {
	*Conn
	ReadTimeout time.Duration // may be changed before the first Read
	// AckTimeout is how long the backend's host may leave TCP segments unacknowledged. It may be changed before the first
	// Read.
	AckTimeout time.Duration
	// IgnoreCloseOnWrite makes Write report success if the backend has closed the connection. The caller then goes on to
	// read what the backend sent before it closed.
	IgnoreCloseOnWrite bool

	createdAt         time.Time
	lastActiveAt      atomic.Int64 // end of the last write or timeout pause, as time since createdAt
	readTimeoutPauses atomic.Int32
	nonBlockingRead   bool
	quickAckSetFor    int64         // value of lastActiveAt when TCP_QUICKACK was last set
	readDeadlineAt    time.Duration // current read deadline, as time since createdAt

	ctxToWatch      context.Context // given to WatchContext; nil once watching has started
	stopWatchingCtx func() bool
}

// NewBackendConn wraps a TCP connection. The backend may send nothing for up to readTimeout, and accept no data for up
// to writeTimeout.
func NewBackendConn(c net.Conn, readTimeout, writeTimeout time.Duration) (*BackendConn, error) {
	conn, err := New(c, writeTimeout)
	return &BackendConn{Conn: conn, ReadTimeout: readTimeout, AckTimeout: time.Minute, createdAt: time.Now()}, err
}

// Read implements net.Conn. It fails once the connection has been inactive for ReadTimeout. While it blocks, it also
// wakes up to start watching the request's context and to check that the backend's host is still alive.
func (b *BackendConn) Read(p []byte) (int, error) {
	if b.nonBlockingRead {
		return b.read(p, readNonBlocking)
	}

	// All times below are measured from b.createdAt. If this Read first sends a request, that restarts the read timeout.
	now := time.Since(b.createdAt)
	if len(b.deferredWrite) > 0 {
		b.lastActiveAt.Store(int64(now))
	}

	peer := livenessCheck{nextCheckAt: now + b.AckTimeout}
	timeoutAt := now + b.ReadTimeout
	for {
		// Wake up for the earliest of the read timeout, the liveness check, and the time to start watching the context.
		wakeAt := min(timeoutAt, peer.nextCheckAt)
		if b.ctxToWatch != nil {
			watchAt := time.Duration(b.lastActiveAt.Load()) + LongWaitThreshold
			if watchAt > now {
				wakeAt = min(wakeAt, watchAt)
			} else {
				b.startWatchingCtx()
			}
		}

		// Setting a deadline is expensive, so keep the old one unless it is after wakeAt or about to expire. A deadline that
		// is too early does no harm: the loop just reads again.
		if b.readDeadlineAt < now+LongWaitThreshold/2 || b.readDeadlineAt > wakeAt {
			if err := b.SetReadDeadline(b.createdAt.Add(wakeAt)); err != nil {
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

		// The deadline has expired. Fail only if ReadTimeout is not paused, and has also passed since the last write.
		now = time.Since(b.createdAt)
		if b.readTimeoutPauses.Load() > 0 {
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

// largeReadSize is the read size above which a response counts as a bulk transfer.
const largeReadSize = 8 << 10

// enableQuickAck disables delayed ACKs until the next request. Linux delays ACKs on request-response connections. A
// backend that uses BBR mistakes the delay for a slow path, and paces its responses down to a few MB/s.
func (b *BackendConn) enableQuickAck() {
	if activeAt := b.lastActiveAt.Load(); activeAt != b.quickAckSetFor {
		b.quickAckSetFor = activeAt
		_ = b.raw.Control(func(fd uintptr) { // the next Read reports any error
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1)
		})
	}
}

func (b *BackendConn) Write(p []byte) (int, error) {
	n, err := b.Conn.Write(p)
	b.lastActiveAt.Store(int64(time.Since(b.createdAt)))
	if b.IgnoreCloseOnWrite && (errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)) {
		return len(p), nil
	}
	return n, err
}

// WriteOnNextRead queues a request for the next Read to send. That saves one system call: Read can wait for the
// response without first trying to receive it. Only the reading goroutine may call it, and not on a TLS connection.
func (b *BackendConn) WriteOnNextRead(request []byte) { b.deferredWrite = request }

// PauseReadTimeout suspends the read timeout until ResumeReadTimeout. A backend may send nothing while it waits for the
// rest of a request.
func (b *BackendConn) PauseReadTimeout() { b.readTimeoutPauses.Add(1) }

// ResumeReadTimeout undoes one call of PauseReadTimeout.
func (b *BackendConn) ResumeReadTimeout() {
	b.lastActiveAt.Store(int64(time.Since(b.createdAt)))
	b.readTimeoutPauses.Add(-1)
}

// WatchContext closes the connection if ctx ends before UnwatchContext is called. To save work on fast requests, it
// starts watching only once a Read has waited LongWaitThreshold since the last write. A ctx with a deadline is watched
// at once.
//
// Only the reading goroutine may call WatchContext and UnwatchContext.
func (b *BackendConn) WatchContext(ctx context.Context) {
	b.ctxToWatch = ctx
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		b.startWatchingCtx()
	}
}

func (b *BackendConn) startWatchingCtx() {
	b.stopWatchingCtx = context.AfterFunc(b.ctxToWatch, func() { b.Close() })
	b.ctxToWatch = nil
}

// UnwatchContext undoes WatchContext, and reports whether the connection is still open.
func (b *BackendConn) UnwatchContext() bool {
	open := b.stopWatchingCtx == nil || b.stopWatchingCtx()
	b.ctxToWatch = nil
	b.stopWatchingCtx = nil
	return open
}

// IsReusable reports whether an idle connection is still open and has no unread data. top is the TLS connection over b,
// or b itself. If the result is false, the connection must not be used again.
func (b *BackendConn) IsReusable(top net.Conn, scratch []byte) bool {
	b.nonBlockingRead = true
	n, err := top.Read(scratch)
	b.nonBlockingRead = false
	return n == 0 && IsTimeout(err)
}
