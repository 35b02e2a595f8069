package http1

import (
	"context"
	"sync"
	"time"

	"minato/internal/proxy/wire"
)

// watch is the context of a connection's requests. It ends when the client goes away.
//
// Only a read shows that, and a read needs a goroutine. So the watch begins when somebody asks for Done, which most
// requests never do, and not before the request's body has been read.
type watch struct {
	context.Context
	cancel context.CancelFunc
	conn   *conn

	mu      sync.Mutex
	wanted  bool
	allowed bool
	reading chan struct{} // closed when the read has ended; nil if none has begun
}

func (w *watch) init(parent context.Context, c *conn) {
	w.Context, w.cancel = context.WithCancel(parent)
	w.conn = c
}

// Done is for context.Context.
func (w *watch) Done() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wanted = true
	w.start()
	return w.Context.Done()
}

// allow says that nothing else reads the connection until stop.
func (w *watch) allow() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.allowed = true
	w.start()
}

func (w *watch) start() {
	if !w.wanted || !w.allowed || w.reading != nil {
		return
	}
	done := make(chan struct{})
	w.reading = done
	_ = w.conn.SetReadDeadline(time.Time{}) // an error shows in the read
	go func() {
		err := w.conn.readEarly()
		close(done) // before cancel, which may lead to Done
		if err != nil && !wire.IsTimeout(err) {
			w.cancel()
		}
	}()
}

// stop returns when the watch no longer reads the connection.
func (w *watch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.reading != nil {
		// an error says that the connection is gone, which ends the read too
		_ = w.conn.SetReadDeadline(wire.ExpiredDeadline())
		<-w.reading
	}
	w.wanted = false
	w.allowed = false
	w.reading = nil
}
