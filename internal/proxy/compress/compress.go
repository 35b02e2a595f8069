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

// Encoding is a way to compress.
type Encoding uint8

// The codings.
const (
	Gzip Encoding = iota
	Brotli
)

// String returns the name in Accept-Encoding and Content-Encoding.
func (c Encoding) String() string { return [...]string{"gzip", "br"}[c] }

// limits returns the highest level, and how many encoders may run at once. One for gzip has about 1 MB, and one for
// brotli up to 3 MB. Higher levels of brotli would need several times as much.
func (c Encoding) limits() (maxLevel int, maxEncoders int32) {
	if c == Brotli {
		return 6, 16
	}
	return gzip.BestCompression, 32
}

// brotliWindowBits is the logarithm of how far brotli looks back: 256 KB.
const brotliWindowBits = 18

type encoder interface {
	io.WriteCloser
	Flush() error
	Reset(io.Writer)
}

// EncoderPool keeps encoders for the next responses. The zero value is ready for use.
type EncoderPool [Brotli + 1]struct {
	running atomic.Int32
	idle    [gzip.BestCompression + 1]sync.Pool // by level
}

// Encode returns the compressed form of a stream, which it closes with its own Close. It returns nil if too many
// encoders run.
func (e *EncoderPool) Encode(c Encoding, level int, plain message.Stream) message.Stream {
	maxLevel, maxEncoders := c.limits()
	if e[c].running.Add(1) > maxEncoders {
		e[c].running.Add(-1)
		return nil
	}

	level = min(level, maxLevel)
	s := &compressedStream{Stream: plain, running: &e[c].running, idle: &e[c].idle[level]}
	s.encoder, _ = s.idle.Get().(encoder)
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

// compressedStream flushes its encoder before it waits for the backend, so that no event is held back.
type compressedStream struct {
	message.Stream
	encoder encoder // nil after the end
	running *atomic.Int32
	idle    *sync.Pool

	out        bytes.Buffer
	needsFlush bool  // the encoder has bytes that are not in out
	err        error // follows the bytes in out
}

func (s *compressedStream) Ready() bool {
	return s.out.Len() > 0 || s.needsFlush || s.err != nil || s.Stream.Ready()
}

func (s *compressedStream) Read(p []byte) (int, error) {
	for s.out.Len() == 0 && s.err == nil && len(p) > 0 {
		s.err = s.encodeNext(p)
		if s.err != nil {
			s.releaseEncoder() // a slow client keeps no encoder for the last bytes
		}
	}
	n, _ := s.out.Read(p)
	if s.out.Len() > 0 {
		return n, nil
	}
	return n, s.err
}

// encodeNext takes one step. A stream that breaks off gets no end mark, so that the client notices it.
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

// releaseEncoder keeps only an encoder that has finished, because another may have bits of this response left.
func (s *compressedStream) releaseEncoder() {
	if s.encoder == nil {
		return
	}
	if s.err == io.EOF {
		s.idle.Put(s.encoder)
	}
	s.encoder = nil
	s.running.Add(-1)
}

func (s *compressedStream) Close() error {
	s.releaseEncoder()
	return s.Stream.Close()
}
