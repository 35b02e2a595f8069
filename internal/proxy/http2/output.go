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

// maxPendingBytes is how much may be pending when a stream adds its frames. A buffer has room for a block more.
const (
	maxPendingBytes = 15 << 10
	bufferSize      = 80 << 10
)

var bufferPool = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// output has the frames that wait for the socket. Whoever finds no write under way writes those of all streams. Its
// methods need the connection's mutex.
type output struct {
	socket    net.Conn
	encoder   encoder
	onEmptied func()    // called when there is room again
	writeDone sync.Cond // a write has ended

	pending       []byte
	buffer        *[bufferSize]byte // behind pending; nil while that has only control frames, which no budget counts
	controlFrames int               // the number of these

	queued, written  uint64 // bytes since the start
	asyncFlushOffset uint64 // up to here, a goroutine of flushSoon writes; 0 if there is none
	writing          bool
	err              error
}

func (o *output) init(socket net.Conn, mu *sync.Mutex, onEmptied func()) {
	o.socket = socket
	o.writeDone.L = mu
	o.onEmptied = onEmptied
	o.encoder.hpack = hpack.NewEncoder(&o.encoder.block)
}

func (o *output) hasRoom() bool { return len(o.pending) < maxPendingBytes }

// reserveBuffer prepares for the frames of a response.
func (o *output) reserveBuffer() {
	if o.buffer == nil {
		o.buffer = bufferPool.Get().(*[bufferSize]byte)
		o.pending = append(o.buffer[:0], o.pending...)
	}
}

// Write takes a control frame from the Framer.
func (o *output) Write(frame []byte) (int, error) {
	o.pending = append(o.pending, frame...)
	o.queued = o.queued + uint64(len(frame))
	o.flushSoon()
	return len(frame), nil
}

// queueFrame queues a frame of a response. The Framer would copy it once more, and keep a buffer of its size.
func (o *output) queueFrame(kind h2.FrameType, flags h2.Flags, id uint32, payload []byte) {
	b := binary.BigEndian.AppendUint32(o.pending, uint32(len(payload))<<8|uint32(kind))
	b = binary.BigEndian.AppendUint32(append(b, byte(flags)), id)
	o.pending = append(b, payload...)
	o.queued = o.queued + uint64(frameHeaderSize+len(payload))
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
	o.queueHeaderBlock(id, o.encoder.encodeTrailer(h), true)
}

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

// flush returns when the socket has the bytes up to end. With join, other goroutines can add their frames first.
func (o *output) flush(end uint64, yield bool) error {
	for o.written < end {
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

func (o *output) writePending(yield bool) {
	mu := o.writeDone.L
	o.writing = true
	if yield && o.hasRoom() {
		mu.Unlock()
		runtime.Gosched()
		mu.Lock()
	}

	frames := o.pending
	buffer := o.buffer
	o.pending = nil
	o.buffer = nil
	o.controlFrames = 0
	o.onEmptied()

	mu.Unlock()
	_, err := o.socket.Write(frames)
	if err != nil {
		o.socket.Close() // so that the reader ends the streams
	}
	if buffer != nil {
		bufferPool.Put(buffer)
	}

	mu.Lock()

	o.writing = false
	o.err = err
	if err == nil {
		o.written += uint64(len(frames))
	}
	o.writeDone.Broadcast()
}

// flushSoon leaves the last frame to another goroutine, because its sender must not wait for the client.
func (o *output) flushSoon() {
	if o.asyncFlushOffset == 0 {
		go func() {
			o.writeDone.L.Lock()
			defer o.writeDone.L.Unlock()
			for o.written < o.asyncFlushOffset && o.flush(o.asyncFlushOffset, false) == nil {
			}
			o.asyncFlushOffset = 0
		}()
	}
	o.asyncFlushOffset = o.queued
	o.controlFrames++
}

// throttleControlFrames waits while the client causes control frames faster than it takes them.
func (o *output) throttleControlFrames() error {
	if o.controlFrames < maxPendingControlFrames {
		return o.err
	}
	return o.flush(o.queued, false)
}
