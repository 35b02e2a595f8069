package http1

import (
	"context"
	"sync"
	"time"

	"minato/internal/proxy/wire"
)

// disconnectWatcher is the context for the requests of one connection. It is cancelled when the client disconnects.
//
// Detecting a disconnect takes a blocking read, and so a goroutine. The read starts only after the request body has
// been consumed and Done has been called. Most requests never call Done.
type disconnectWatcher struct {
	context.Context
	cancel context.CancelFunc
	conn   *conn

	mu          sync.Mutex
	doneCalled  bool
	readAllowed bool
	readDone    chan struct{} // closed when the background read returns; nil if none was started
}

func (w *disconnectWatcher) init(parent context.Context, c *conn) {
	w.Context, w.cancel = context.WithCancel(parent)
	w.conn = c
}

// Done implements context.Context. It also enables the detection of a disconnect.
func (w *disconnectWatcher) Done() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.doneCalled = true
	w.startReadIfNeeded()
	return w.Context.Done()
}

// allowRead permits the background read. Nothing else may read the connection until stop is called.
func (w *disconnectWatcher) allowRead() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.readAllowed = true
	w.startReadIfNeeded()
}

// startReadIfNeeded starts the background read once both Done and allowRead have been called. The caller holds w.mu.
func (w *disconnectWatcher) startReadIfNeeded() {
	if !w.doneCalled || !w.readAllowed || w.readDone != nil {
		return
	}

	done := make(chan struct{})
	w.readDone = done
	_ = w.conn.SetReadDeadline(time.Time{}) // the read reports any error
	go func() {
		err := w.conn.peekByte()
		// Close done first to avoid a deadlock: stop holds w.mu until done is closed, and w.cancel may need w.mu.
		close(done)
		// A timeout only means that stop has interrupted the read. Any other error is a disconnect.
		if err != nil && !wire.IsTimeout(err) {
			w.cancel()
		}
	}()
}

// stop interrupts the background read, waits for it to return, and resets the watcher for the next request.
func (w *disconnectWatcher) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.readDone != nil {
		// An error means that the connection is closed, which also ends the read.
		_ = w.conn.SetReadDeadline(wire.ExpiredDeadline())
		<-w.readDone
	}

	w.doneCalled = false
	w.readAllowed = false
	w.readDone = nil
}
