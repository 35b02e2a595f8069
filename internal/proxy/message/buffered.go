package message

// BufferedStream is a Stream whose whole content the proxy has, so that it can be sent more than once.
type BufferedStream interface {
	Stream
	// Reopen returns a Stream of the same content from its beginning. Both can be read at the same time.
	Reopen() Stream
}

// IsBuffered reports whether the proxy has all of the content.
func (b Body) IsBuffered() bool {
	_, stored := b.Stream.(BufferedStream)
	return stored || b.Stream == nil
}

// Open returns the Stream for one attempt to send the body; nil if it has none.
func (b Body) Open() Stream {
	if stored, ok := b.Stream.(BufferedStream); ok {
		return stored.Reopen()
	}
	return b.Stream
}
