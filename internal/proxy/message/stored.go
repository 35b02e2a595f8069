package message

// Stored is a Stream whose whole content the proxy has, so that it can be sent more than once.
type Stored interface {
	Stream
	// Reopen returns a Stream of the same content from its beginning. Both can be read at the same time.
	Reopen() Stream
}

// Whole reports whether the proxy has all of the content.
func (b Body) Whole() bool {
	_, stored := b.Stream.(Stored)
	return stored || b.Stream == nil
}

// Open returns the Stream for one attempt to send the body; nil if it has none.
func (b Body) Open() Stream {
	if stored, ok := b.Stream.(Stored); ok {
		return stored.Reopen()
	}
	return b.Stream
}
