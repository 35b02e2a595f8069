package wire

import (
	"net"
	"sync"
	"time"
)

// maxBatchSize is how many bytes a BatchConn buffers before a write blocks on the client.
const maxBatchSize = 64 << 10

// batchPool holds buffers with room for a full batch plus one more TLS record.
var batchPool = sync.Pool{New: func() any { return new(make([]byte, 0, maxBatchSize+17<<10)) }}

// BatchConn sits under TLS and sends several TLS records in one system call. crypto/tls writes each 16 KB record
// separately, and net/http writes an HTTP/2 response's header and body as two records. Each write costs a pass through
// the kernel's network stack.
type BatchConn struct {
	net.Conn
	flushMu sync.Mutex // keeps the batches in their order

	mu      sync.Mutex
	pending *[]byte // nil if nothing is buffered
	corked  bool    // writes are held until the next flush; see WrapTLS
	async   bool    // see EnableAsyncWrites
	err     error   // error from an earlier write
}

// WrapTLS wraps top, the TLS connection over b, so that all records of one Write are sent together.
func (b *BatchConn) WrapTLS(top net.Conn) net.Conn {
	return &batchedTLSConn{Conn: top, batch: b}
}

type batchedTLSConn struct {
	net.Conn
	batch *BatchConn
}

func (c *batchedTLSConn) Write(p []byte) (int, error) {
	c.batch.setCorked(true)
	n, err := c.Conn.Write(p)
	c.batch.setCorked(false)
	if err == nil {
		err = c.batch.flush()
	}
	return n, err
}

// CloseWrite half-closes both TLS and TCP. Clients that ignore TLS close_notify wait for the TCP FIN.
func (c *batchedTLSConn) CloseWrite() error {
	_ = CloseWrite(c.Conn) // if this fails, so does the CloseWrite below
	return c.batch.CloseWrite()
}

func (b *BatchConn) setCorked(corked bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.corked = corked
}

// EnableAsyncWrites makes Write return at once and flush from another goroutine, so that consecutive writes share one
// system call. A write error is then reported by a later Write.
func (b *BatchConn) EnableAsyncWrites() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.async = true
}

// Write adds p to the current batch. The batch is held back while the connection is corked or in async mode, unless it
// is full. Otherwise it is sent at once.
func (b *BatchConn) Write(p []byte) (int, error) {
	b.mu.Lock()
	startsBatch := b.pending == nil
	if startsBatch {
		b.pending = batchPool.Get().(*[]byte)
	}
	*b.pending = append(*b.pending, p...)
	flushNow := len(*b.pending) > maxBatchSize || (!b.corked && !b.async)
	async := b.async
	err := b.err
	b.mu.Unlock()

	switch {
	case flushNow || err != nil:
		err = b.flush()
	case startsBatch && async: // later writes join this batch until the goroutine runs
		go b.flushOrClose()
	}

	if err != nil {
		return 0, err
	}
	return len(p), nil
}

func (b *BatchConn) flush() error {
	b.flushMu.Lock()
	defer b.flushMu.Unlock()

	b.mu.Lock()
	pending := b.pending
	err := b.err
	b.pending = nil
	b.mu.Unlock()
	if pending == nil || err != nil {
		return err
	}

	if _, err = b.Conn.Write(*pending); err != nil {
		b.mu.Lock()
		b.err = err
		b.mu.Unlock()
	}

	*pending = (*pending)[:0]
	batchPool.Put(pending)
	return err
}

func (b *BatchConn) flushOrClose() {
	if b.flush() != nil {
		b.Conn.Close() // otherwise the caller could wait forever for a reply to the lost bytes
	}
}

func (b *BatchConn) isAsync() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.async
}

// SetWriteDeadline implements net.Conn. It does nothing after EnableAsyncWrites, because the deadline would also apply
// to earlier writes that are still pending.
func (b *BatchConn) SetWriteDeadline(t time.Time) error {
	if b.isAsync() {
		return nil
	}
	return b.Conn.SetWriteDeadline(t)
}

// CloseWrite flushes and half-closes the connection.
func (b *BatchConn) CloseWrite() error {
	if err := b.flush(); err != nil {
		return err
	}
	return CloseWrite(b.Conn)
}

// Close closes the connection. After EnableAsyncWrites it flushes and closes in the background, and returns
// immediately.
func (b *BatchConn) Close() error {
	if !b.isAsync() {
		return b.Conn.Close()
	}
	go func() {
		_ = b.flush() // no caller is left to report an error to
		b.Conn.Close()
	}()
	return b.SetReadDeadline(ExpiredDeadline())
}
