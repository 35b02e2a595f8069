// Package compress encodes the bodies of responses with gzip or brotli, in bounded memory.
package compress

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"

	"minato/internal/proxy/message"
)

// Encoding is a compression algorithm.
type Encoding uint8

// The supported encodings.
const (
	Gzip Encoding = iota
	Brotli
)

// String returns the encoding's name in the Accept-Encoding and Content-Encoding headers.
func (c Encoding) String() string { return [...]string{"gzip", "br"}[c] }

// limits returns the highest allowed compression level, and how many encoders may run at once. A gzip encoder uses
// about 1 MB, and a brotli encoder up to 3 MB. Higher brotli levels would need several times as much.
func (c Encoding) limits() (maxLevel int, maxEncoders int32) {
	if c == Brotli {
		return 6, 16
	}
	return gzip.BestCompression, 32
}

// brotliWindowBits sets brotli's sliding window to 2^18 bytes (256 KB).
const brotliWindowBits = 18

type encoder interface {
	io.WriteCloser
	Flush() error
	Reset(io.Writer)
}

// EncoderPool reuses encoders across responses, and limits how many run at once. The zero value is ready to use.
type EncoderPool [Brotli + 1]struct {
	running atomic.Int32
	idle    [gzip.BestCompression + 1]sync.Pool // by level
}

// Encode returns a stream that compresses plain; closing it also closes plain. It returns nil if too many encoders are
// running.
func (e *EncoderPool) Encode(c Encoding, level int, plain message.Stream) message.Stream {
	maxLevel, maxEncoders := c.limits()
	if e[c].running.Add(1) > maxEncoders {
		e[c].running.Add(-1)
		return nil
	}

	// Reuse an idle encoder of this encoding and level, or else create one.
	level = min(level, maxLevel)
	s := &compressedStream{Stream: plain, runningEncoders: &e[c].running, idleEncoders: &e[c].idle[level]}
	s.encoder, _ = s.idleEncoders.Get().(encoder)
	switch {
	case s.encoder != nil:
		s.encoder.Reset(&s.out)
	case c == Brotli:
		s.encoder = brotli.NewWriterOptions(&s.out, brotli.WriterOptions{Quality: level, LGWin: brotliWindowBits})
	default:
		s.encoder, _ = gzip.NewWriterLevel(&s.out, level) // the level is valid
	}
	return s
}

// compressedStream compresses another stream. It flushes the encoder before blocking on the backend, so that streamed
// events are not delayed.
type compressedStream struct {
	message.Stream
	encoder         encoder // nil once released
	runningEncoders *atomic.Int32
	idleEncoders    *sync.Pool

	out        bytes.Buffer
	needsFlush bool  // the encoder holds input that it has not yet written to s.out
	err        error // returned after the bytes in out
}

func (s *compressedStream) Ready() bool {
	return s.out.Len() > 0 || s.needsFlush || s.err != nil || s.Stream.Ready()
}

func (s *compressedStream) Read(p []byte) (int, error) {
	// Encode until there is output. p serves as scratch space for the uncompressed bytes.
	for s.out.Len() == 0 && s.err == nil && len(p) > 0 {
		s.err = s.encodeNext(p)
		if s.err != nil {
			s.releaseEncoder() // do not hold an encoder while a slow client reads the last bytes
		}
	}

	n, _ := s.out.Read(p)
	if s.out.Len() > 0 {
		return n, nil
	}
	return n, s.err
}

// encodeNext flushes the encoder if the source would block, and otherwise compresses one read. A truncated source gets
// no end marker, so that the client notices the truncation.
func (s *compressedStream) encodeNext(scratch []byte) error {
	if s.needsFlush && !s.Stream.Ready() {
		s.needsFlush = false
		return s.encoder.Flush()
	}

	n, readErr := s.Stream.Read(scratch)
	s.needsFlush = s.needsFlush || n > 0
	if _, err := s.encoder.Write(scratch[:n]); err != nil {
		return err
	}

	if readErr == io.EOF {
		if err := s.encoder.Close(); err != nil {
			return err
		}
	}
	return readErr
}

// releaseEncoder frees the encoder's slot. It pools only an encoder that has finished, because any other may still hold
// data from this response.
func (s *compressedStream) releaseEncoder() {
	if s.encoder == nil {
		return
	}
	if s.err == io.EOF {
		s.idleEncoders.Put(s.encoder)
	}
	s.encoder = nil
	s.runningEncoders.Add(-1)
}

func (s *compressedStream) Close() error {
	s.releaseEncoder()
	return s.Stream.Close()
}
