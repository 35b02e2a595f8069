package message

// BufferedStream is a Stream that the proxy has stored completely, so that it can be sent more than once.
type BufferedStream interface {
	Stream
	// Reopen returns a Stream of the same content from its beginning. Both can be read at the same time.
	Reopen() Stream
}

// IsBuffered reports whether the whole body is stored in the proxy.
func (b Body) IsBuffered() bool {
	_, stored := b.Stream.(BufferedStream)
	return stored || b.Stream == nil
}

// Open returns the Stream to use for one attempt to send the body, or nil if the body is in Bytes.
func (b Body) Open() Stream {
	if stored, ok := b.Stream.(BufferedStream); ok {
		return stored.Reopen()
	}
	return b.Stream
}
