package http1

import (
	"context"
	"sync"
	"time"

	"minato/internal/proxy/wire"
)

// disconnectWatcher is the context of a connection's requests. It ends when the client goes away.
//
// Only a read shows that, and a read needs a goroutine. So the watch begins when somebody asks for Done, which most
// requests never do, and not before the request's body has been read.
type disconnectWatcher struct {
	context.Context
	cancel context.CancelFunc
	conn   *conn

	mu            sync.Mutex
	doneRequested bool
	readAllowed   bool
	readDone      chan struct{} // closed when the read has ended; nil if none has begun
}

func (w *disconnectWatcher) init(parent context.Context, c *conn) {
	w.Context, w.cancel = context.WithCancel(parent)
	w.conn = c
}

// Done is for context.Context.
func (w *disconnectWatcher) Done() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.doneRequested = true
	w.startIfNeeded()
	return w.Context.Done()
}

// allowRead says that nothing else reads the connection until stop.
func (w *disconnectWatcher) allowRead() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.readAllowed = true
	w.startIfNeeded()
}

func (w *disconnectWatcher) startIfNeeded() {
	if !w.doneRequested || !w.readAllowed || w.readDone != nil {
		return
	}
	done := make(chan struct{})
	w.readDone = done
	_ = w.conn.SetReadDeadline(time.Time{}) // an error shows in the read
	go func() {
		err := w.conn.peekByte()
		close(done) // before cancel, which may lead to Done
		if err != nil && !wire.IsTimeout(err) {
			w.cancel()
		}
	}()
}

// stop returns when the watch no longer reads the connection.
func (w *disconnectWatcher) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.readDone != nil {
		// an error says that the connection is gone, which ends the read too
		_ = w.conn.SetReadDeadline(wire.ExpiredDeadline())
		<-w.readDone
	}
	w.doneRequested = false
	w.readAllowed = false
	w.readDone = nil
}
