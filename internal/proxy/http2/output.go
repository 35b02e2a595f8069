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

// joinSize is how much may be pending when a stream adds its frames. A buffer has room for a block more.
const (
	joinSize   = 15 << 10
	bufferSize = 80 << 10
)

var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// output has the frames that wait for the socket. Whoever finds no write under way writes those of all streams. Its
// methods need the connection's mutex.
type output struct {
	socket  net.Conn
	encoder encoder
	emptied func()    // called when there is room again
	wrote   sync.Cond // a write has ended

	pending []byte
	buffer  *[bufferSize]byte // behind pending; nil while that has only control frames, which no budget counts
	answers int               // the number of these

	queued, written uint64 // bytes since the start
	due             uint64 // up to here, a goroutine of flushSoon writes; 0 if there is none
	writing         bool
	err             error
}

func (o *output) init(socket net.Conn, mu *sync.Mutex, emptied func()) {
	o.socket = socket
	o.wrote.L = mu
	o.emptied = emptied
	o.encoder.hpack = hpack.NewEncoder(&o.encoder.block)
}

func (o *output) hasRoom() bool { return len(o.pending) < joinSize }

// reserve prepares for the frames of a response.
func (o *output) reserve() {
	if o.buffer == nil {
		o.buffer = buffers.Get().(*[bufferSize]byte)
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

// frame queues a frame of a response. The Framer would copy it once more, and keep a buffer of its size.
func (o *output) frame(kind h2.FrameType, flags h2.Flags, id uint32, payload []byte) {
	b := binary.BigEndian.AppendUint32(o.pending, uint32(len(payload))<<8|uint32(kind))
	b = binary.BigEndian.AppendUint32(append(b, byte(flags)), id)
	o.pending = append(b, payload...)
	o.queued = o.queued + uint64(frameHead+len(payload))
}

func flagIf(set bool, flag h2.Flags) h2.Flags {
	if set {
		return flag
	}
	return 0
}

func (o *output) head(id uint32, status int, h message.Header, length int64, end bool) {
	o.headerBlock(id, o.encoder.head(status, h, length), end)
}

func (o *output) trailer(id uint32, h message.Header) { o.headerBlock(id, o.encoder.trailer(h), true) }

func (o *output) headerBlock(id uint32, block []byte, end bool) {
	kind := h2.FrameHeaders
	flags := flagIf(end, h2.FlagHeadersEndStream)
	for ; len(block) > maxFrame; block = block[maxFrame:] {
		o.frame(kind, flags, id, block[:maxFrame])
		kind = h2.FrameContinuation
		flags = 0
	}
	o.frame(kind, flags|h2.FlagHeadersEndHeaders, id, block)
}

// flush returns when the socket has the bytes up to end. With join, other goroutines can add their frames first.
func (o *output) flush(end uint64, join bool) error {
	for o.written < end {
		switch {
		case o.err != nil:
			return o.err
		case o.writing:
			o.wrote.Wait()
		default:
			o.write(join)
		}
	}
	return nil
}

func (o *output) write(join bool) {
	mu := o.wrote.L
	o.writing = true
	if join && o.hasRoom() {
		mu.Unlock()
		runtime.Gosched()
		mu.Lock()
	}

	frames := o.pending
	buffer := o.buffer
	o.pending = nil
	o.buffer = nil
	o.answers = 0
	o.emptied()

	mu.Unlock()
	_, err := o.socket.Write(frames)
	if err != nil {
		o.socket.Close() // so that the reader ends the streams
	}
	if buffer != nil {
		buffers.Put(buffer)
	}

	mu.Lock()

	o.writing = false
	o.err = err
	if err == nil {
		o.written += uint64(len(frames))
	}
	o.wrote.Broadcast()
}

// flushSoon leaves the last frame to another goroutine, because its sender must not wait for the client.
func (o *output) flushSoon() {
	if o.due == 0 {
		go func() {
			o.wrote.L.Lock()
			defer o.wrote.L.Unlock()
			for o.written < o.due && o.flush(o.due, false) == nil {
			}
			o.due = 0
		}()
	}
	o.due = o.queued
	o.answers++
}

// limitAnswers waits while the client causes control frames faster than it takes them.
func (o *output) limitAnswers() error {
	if o.answers < maxAnswers {
		return o.err
	}
	return o.flush(o.queued, false)
}
