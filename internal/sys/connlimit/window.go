package connlimit

// Window says how much of its uploads a client may send ahead on one connection. An upload that waits for its backend
// fills the window of its stream, so the connection needs room for several.
type Window struct {
	Stream  int64 // bytes for each stream
	Streams int64 // how many of these the connection has room for
	Memory  int64 // what one full stream may need
}

// Connection returns the bytes for all streams together.
func (w Window) Connection() int64 { return w.Stream * w.Streams }

// HTTP2Window is for net/http.
func (b *Budget) HTTP2Window() Window { return b.window(1<<20, 1) }

// HTTP3Window has the stream window of nginx. It is small, because quic-go needs about 60 bytes for a frame of one.
func (b *Budget) HTTP3Window() Window { return b.window(64<<10, 64) }

// window lets one connection fill an eighth of the memory at most. Twelve streams allow eight waiting uploads, because
// quic-go grants nothing more while three quarters of its window are unread.
func (b *Budget) window(stream, overhead int64) Window {
	memory := stream * overhead
	return Window{stream, min(max(b.limits.memory/8/memory, 2), 12), memory}
}
