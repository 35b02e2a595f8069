package connlimit

// FlowControlWindow says how much of its uploads a client may send ahead on one connection. An upload that waits for
// its backend fills the window of its stream, so the connection needs room for several.
type FlowControlWindow struct {
	StreamBytes     int64 // bytes for each stream
	MaxStreams      int64 // how many full stream windows the connection's window holds
	MemoryPerStream int64 // what one full stream may need
}

// ConnectionBytes returns the bytes for all streams together.
func (w FlowControlWindow) ConnectionBytes() int64 { return w.StreamBytes * w.MaxStreams }

// HTTP2Window returns the window for HTTP/2 connections.
func (b *Budget) HTTP2Window() FlowControlWindow { return b.flowControlWindow(1<<20, 1) }

// HTTP3Window returns the window for HTTP/3 connections, with nginx's size per stream. It is small, because quic-go
// needs about 60 bytes of memory for a frame with one byte of data.
func (b *Budget) HTTP3Window() FlowControlWindow { return b.flowControlWindow(64<<10, 64) }

// flowControlWindow sizes a connection's window for 2 to 12 streams, aiming at an eighth of the memory. overhead is the
// memory needed per byte of window. Twelve streams allow only eight stalled uploads, because quic-go stops extending a
// window while three quarters of it are unread.
func (b *Budget) flowControlWindow(stream, overhead int64) FlowControlWindow {
	memory := stream * overhead
	return FlowControlWindow{
		StreamBytes:     stream,
		MaxStreams:      min(max(b.limits.maxMemory/8/memory, 2), 12),
		MemoryPerStream: memory,
	}
}
