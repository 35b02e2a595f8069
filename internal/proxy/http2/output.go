package http2

import (
	"encoding/binary"
	"net"
	"runtime"
	"sync"

	h2 "golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

// A stream may queue frames while fewer than maxPendingBytes are waiting to be written. bufferSize is larger, because
// the stream may then add up to blockSize bytes.
const (
	maxPendingBytes = 15 << 10
	bufferSize      = 80 << 10
)

var bufferPool = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// writeNow is a value for the yield argument of output.flush. It writes at once, without waiting for other streams.
const writeNow = false

// output queues the frames of all streams for the socket. There is no writer goroutine: the first goroutine that calls
// flush writes everything that is queued. All methods require conn.mu.
type output struct {
	socket          net.Conn
	encoder         encoder
	onBufferEmptied func()    // called when there is room again
	writeDone       sync.Cond // signalled after each write to the socket

	pending []byte
	// pooled memory for pending; taken only for responses, which have a memory budget
	buffer               *[bufferSize]byte
	pendingControlFrames int

	totalQueued, totalWritten uint64 // total bytes over the connection's lifetime
	asyncFlushOffset          uint64 // offset up to which flushInBackground's goroutine writes; 0 if it is not running
	writing                   bool
	err                       error
}

func (o *output) init(socket net.Conn, mu *sync.Mutex, onEmptied func()) {
	o.socket = socket
	o.writeDone.L = mu
	o.onBufferEmptied = onEmptied
	o.encoder.hpack = hpack.NewEncoder(&o.encoder.block)
}

func (o *output) hasRoom() bool { return len(o.pending) < maxPendingBytes }

// reserveBuffer moves the pending frames to a pooled buffer with room for response frames.
func (o *output) reserveBuffer() {
	if o.buffer == nil {
		o.buffer = bufferPool.Get().(*[bufferSize]byte)
		o.pending = append(o.buffer[:0], o.pending...)
	}
}

// Write queues a control frame from the Framer. It never blocks or fails.
func (o *output) Write(frame []byte) (int, error) {
	o.pending = append(o.pending, frame...)
	o.totalQueued += uint64(len(frame))
	o.flushInBackground()
	return len(frame), nil
}

// queueFrame queues a response frame. It bypasses the Framer, which would copy the payload again and retain a buffer of
// that size.
func (o *output) queueFrame(kind h2.FrameType, flags h2.Flags, id uint32, payload []byte) {
	// The frame header is a 24-bit length, an 8-bit type, the flags and the stream ID.
	b := binary.BigEndian.AppendUint32(o.pending, uint32(len(payload))<<8|uint32(kind))
	b = append(b, byte(flags))
	b = binary.BigEndian.AppendUint32(b, id)
	o.pending = append(b, payload...)
	o.totalQueued += uint64(frameHeaderSize + len(payload))
}

func flagIf(set bool, flag h2.Flags) h2.Flags {
	if set {
		return flag
	}
	return 0
}

func (o *output) queueHeader(id uint32, status int, h message.Header, length int64, end bool) {
	o.queueHeaderBlock(id, o.encoder.encodeHeader(status, h, length), end)
}

func (o *output) queueTrailer(id uint32, h message.Header) {
	const endStream = true
	o.queueHeaderBlock(id, o.encoder.encodeTrailer(h), endStream)
}

// queueHeaderBlock queues an encoded block as a HEADERS frame, followed by CONTINUATION frames if it is too large.
func (o *output) queueHeaderBlock(id uint32, block []byte, end bool) {
	kind := h2.FrameHeaders
	flags := flagIf(end, h2.FlagHeadersEndStream)
	for ; len(block) > maxFrameSize; block = block[maxFrameSize:] {
		o.queueFrame(kind, flags, id, block[:maxFrameSize])
		kind = h2.FrameContinuation
		flags = 0
	}
	o.queueFrame(kind, flags|h2.FlagHeadersEndHeaders, id, block)
}

// flush blocks until all bytes up to offset end are written to the socket. With yield, other goroutines first get a
// chance to add their frames to the same write.
func (o *output) flush(end uint64, yield bool) error {
	for o.totalWritten < end {
		switch {
		case o.err != nil:
			return o.err
		case o.writing:
			o.writeDone.Wait()
		default:
			o.writePending(yield)
		}
	}
	return nil
}

// writePending writes all pending frames in one call, and releases conn.mu meanwhile. With yield, it first lets other
// goroutines run, so that their frames join the same write.
func (o *output) writePending(yield bool) {
	mu := o.writeDone.L
	o.writing = true
	if yield && o.hasRoom() {
		mu.Unlock()
		runtime.Gosched()
		mu.Lock()
	}

	// Take the pending frames, so that streams can queue new ones during the write.
	frames := o.pending
	buffer := o.buffer
	o.pending = nil
	o.buffer = nil
	o.pendingControlFrames = 0
	o.onBufferEmptied()

	mu.Unlock()
	_, err := o.socket.Write(frames)
	if err != nil {
		o.socket.Close() // makes the read loop abort the streams
	}
	if buffer != nil {
		bufferPool.Put(buffer)
	}
	mu.Lock()

	o.writing = false
	o.err = err
	if err == nil {
		o.totalWritten += uint64(len(frames))
	}
	o.writeDone.Broadcast()
}

// flushInBackground flushes from another goroutine, for callers that must not block on the client. Each call counts as
// one control frame towards maxPendingControlFrames.
func (o *output) flushInBackground() {
	// Start the goroutine unless it is running. It first waits for conn.mu, so asyncFlushOffset is set before it runs.
	if o.asyncFlushOffset == 0 {
		go func() {
			o.writeDone.L.Lock()
			defer o.writeDone.L.Unlock()
			for o.totalWritten < o.asyncFlushOffset {
				if err := o.flush(o.asyncFlushOffset, writeNow); err != nil {
					break
				}
			}
			o.asyncFlushOffset = 0
		}()
	}
	o.asyncFlushOffset = o.totalQueued
	o.pendingControlFrames++
}

// throttleControlFrames blocks if the client triggers control frames faster than it reads them.
func (o *output) throttleControlFrames() error {
	if o.pendingControlFrames < maxPendingControlFrames {
		return o.err
	}
	return o.flush(o.totalQueued, writeNow)
}
