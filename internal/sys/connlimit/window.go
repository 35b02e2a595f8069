package connlimit

// FlowControlWindow holds the receive window sizes for an HTTP/2 or HTTP/3 connection. The connection's window is a
// multiple of a stream's, so that one stalled upload does not block the others.
type FlowControlWindow struct {
	StreamBytes          int64 // bytes for each stream
	StreamWindowsPerConn int64 // the connection's window, as a multiple of StreamBytes
	MemoryPerStream      int64 // memory needed to buffer a full stream window
}

// ConnectionBytes returns the bytes for all streams together.
func (w FlowControlWindow) ConnectionBytes() int64 { return w.StreamBytes * w.StreamWindowsPerConn }

// HTTP2Window returns the window for HTTP/2 connections.
func (b *Budget) HTTP2Window() FlowControlWindow { return b.flowControlWindow(1<<20, 1) }

// HTTP3Window returns the window for HTTP/3 connections. A stream gets only 64 KB, as in nginx, because quic-go can
// need about 60 bytes of memory per byte received if the frames are tiny.
func (b *Budget) HTTP3Window() FlowControlWindow { return b.flowControlWindow(64<<10, 64) }

// flowControlWindow gives a connection as many stream windows as fit in an eighth of the memory, but at least 2 and at
// most 12. overhead is the memory needed per byte of window.
//
// With 12 windows, only 8 uploads can stall without blocking the rest: quic-go stops extending the connection's window
// once three quarters of it are unread.
func (b *Budget) flowControlWindow(stream, overhead int64) FlowControlWindow {
	memory := stream * overhead
	return FlowControlWindow{
		StreamBytes:          stream,
		StreamWindowsPerConn: min(max(b.limits.maxMemory/8/memory, 2), 12),
		MemoryPerStream:      memory,
	}
}
