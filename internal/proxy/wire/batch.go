package wire

import (
	"net"
	"sync"
	"time"
)

// maxBatchSize is how much a Batch collects before the writer has to wait for the client.
const maxBatchSize = 64 << 10

var batchPool = sync.Pool{New: func() any { return new(make([]byte, 0, maxBatchSize+17<<10)) }} // room for one more record

// BatchConn is a connection below TLS that sends several records with one system call. crypto/tls writes each record of
// 16 KB by itself, and net/http writes the head and the body of an HTTP/2 response as two records. Each write costs a
// pass through the kernel's network stack.
type BatchConn struct {
	net.Conn
	flushMu sync.Mutex // keeps the batches in their order

	mu      sync.Mutex
	pending *[]byte // nil if there is nothing
	corked  bool    // see Collect
	async   bool    // see EnableAsyncWrites
	err     error   // of an earlier write
}

// WrapTLS returns top, the TLS on this connection, such that all records of one Write go out together.
func (b *BatchConn) WrapTLS(top net.Conn) net.Conn { return &batchedTLSConn{top, b} }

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

// CloseWrite ends the direction of TLS, and that of TCP, which clients without TLS's own signal wait for.
func (c *batchedTLSConn) CloseWrite() error {
	_ = CloseWrite(c.Conn) // the next line fails too
	return c.batch.CloseWrite()
}

func (b *BatchConn) setCorked(corked bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.corked = corked
}

// EnableAsyncWrites leaves all further writes to another goroutine. Whatever is written until that one runs goes out
// with them. An error shows in a later Write.
func (b *BatchConn) EnableAsyncWrites() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.async = true
}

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
	case startsBatch && async:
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
		b.Conn.Close() // the writer may be waiting for an answer to these bytes
	}
}

func (b *BatchConn) isAsync() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.async
}

// SetWriteDeadline has no effect after EnableAsyncWrites, because it would hit earlier writes.
func (b *BatchConn) SetWriteDeadline(t time.Time) error {
	if b.isAsync() {
		return nil
	}
	return b.Conn.SetWriteDeadline(t)
}

// CloseWrite tells the client that no more comes.
func (b *BatchConn) CloseWrite() error {
	if err := b.flush(); err != nil {
		return err
	}
	return CloseWrite(b.Conn)
}

// Close lets writes that are behind go out first, and does not wait for that.
func (b *BatchConn) Close() error {
	if !b.isAsync() {
		return b.Conn.Close()
	}
	go func() {
		_ = b.flush() // nobody is left to tell
		b.Conn.Close()
	}()
	return b.SetReadDeadline(ExpiredDeadline())
}
