package http1

import (
	"bufio"
	"bytes"
	"io"
	"strconv"
	"strings"

	"minato/internal/proxy/message"
)

// The limits for chunks. Extensions are dropped, so they must not be a way to send bytes without end.
const (
	maxChunkLineBytes = 4 << 10 // the size and its extensions
	maxExtensionBytes = 16 << 10
	maxTrailerBytes   = 8 << 10
)

// bodyReader reads the content of one message, and nothing behind it.
type bodyReader struct {
	r              *bufio.Reader
	remaining      int64 // of the content or the chunk; message.UnknownLength: until the connection ends
	chunked        bool
	inChunk        bool // the end of a chunk comes before the next size
	extensionBytes int  // their bytes, less those of the content
	err            error
	trailerLines   headBuffer
	trailer        message.Header
}

// reset begins a body. A length of message.UnknownLength without chunks ends with the connection.
func (b *bodyReader) reset(r *bufio.Reader, length int64, chunked bool) {
	b.trailerLines.reset(maxTrailerBytes)
	*b = bodyReader{r: r, remaining: length, chunked: chunked, trailerLines: b.trailerLines, trailer: b.trailer.Reset()}
	if chunked {
		b.remaining = 0
	} else if length == 0 {
		b.err = io.EOF
	}
}

// Read returns io.EOF with the last bytes if it can, so that the connection is free before they are passed on.
func (b *bodyReader) Read(p []byte) (n int, err error) {
	if b.err == nil && b.chunked && b.remaining == 0 {
		b.err = b.readChunkHeader()
	}
	if b.err != nil || len(p) == 0 {
		return 0, b.err
	}
	if b.remaining == message.UnknownLength {
		n, b.err = b.r.Read(p)
		return n, b.err
	}

	n, err = b.r.Read(p[:min(int64(len(p)), b.remaining)])
	b.extensionBytes = max(0, b.extensionBytes-n)
	b.remaining -= int64(n)
	switch {
	case b.remaining == 0 && !b.chunked:
		b.err = io.EOF
	case err != nil:
		b.err = noEOF(err)
	case b.remaining == 0 && b.Ready():
		b.err = b.readChunkHeader()
	}
	return n, b.err
}

// Ready reports whether Read can return without waiting.
func (b *bodyReader) Ready() bool {
	if b.err != nil || !b.chunked || b.remaining > 0 {
		return b.err != nil || b.r.Buffered() > 0
	}
	buffered, _ := b.r.Peek(b.r.Buffered())
	line, rest, lineComplete := bytes.Cut(bytes.TrimPrefix(buffered, []byte("\r\n")), []byte("\n"))
	if lineComplete && bytes.HasPrefix(line, []byte("0")) { // perhaps the last chunk, which ends with an empty line
		return bytes.HasPrefix(rest, []byte("\r\n")) || bytes.Contains(rest, []byte("\r\n\r\n"))
	}
	return len(rest) > 0
}

// Trailer is for message.Stream.
func (b *bodyReader) Trailer() message.Header { return b.trailer }

// readChunkHeader reads up to the content of the next chunk. It returns io.EOF after the last one.
func (b *bodyReader) readChunkHeader() error {
	if b.inChunk {
		if end, err := b.r.Peek(2); err != nil {
			return noEOF(err)
		} else if string(end) != "\r\n" {
			return message.ErrAmbiguousFraming
		}
		_, _ = b.r.Discard(2) // they are there
	}

	raw, err := b.r.ReadSlice('\n')
	if err != nil && err != bufio.ErrBufferFull {
		return noEOF(err)
	}

	line, crlf := strings.CutSuffix(message.UnsafeString(raw), "\r\n")
	digits, extension, hasExtension := strings.Cut(line, ";")
	if !hasExtension {
		digits = strings.TrimRight(digits, " \t")
	}

	size, ok := message.ParseNumber(digits, 16)
	b.extensionBytes += max(0, len(line)-16)
	if !crlf || !ok || len(digits) > 16 || !isFieldValue(extension) || len(raw) >= maxChunkLineBytes ||
		b.extensionBytes > maxExtensionBytes {
		return message.ErrAmbiguousFraming
	}

	b.remaining = size
	b.inChunk = true
	if size > 0 {
		return nil
	}
	return b.readTrailer()
}

func (b *bodyReader) readTrailer() error {
	for {
		line, crlf, err := b.trailerLines.readLine(b.r)
		f, ok := parseField(line)
		switch {
		case err != nil:
			return err
		case !crlf || (line != "" && !ok):
			return message.ErrAmbiguousFraming
		case line == "":
			return io.EOF
		}
		b.trailer.Add(f.Name, trimWhitespace(f.Value))
	}
}

// maxChunkOverhead is the most that the framing adds to a chunk of a block: four digits and two ends of lines.
const maxChunkOverhead = 8

// copyBody writes the bytes in out, and then a stream. It collects what is ready, and writes before it has to wait. So
// a short message takes one write, and no byte is held back. The memory of out must have room for some content.
func copyBody(w io.Writer, out []byte, src message.Stream, length int64, chunked bool) (sent int64, err error) {
	for {
		if len(out) > 0 && (!src.Ready() || cap(out)-len(out) <= 2*maxChunkOverhead) {
			if _, err := w.Write(out); err != nil {
				return sent, err
			}
			out = out[:0]
		}

		lenBeforeRead := len(out)
		n := 0
		err := error(nil)
		if chunked {
			out, n, err = appendChunk(out, src)
		} else {
			n, err = src.Read(out[len(out):cap(out)])
			out = out[:len(out)+n]
		}

		if length >= 0 && (sent+int64(n) > length || (err == io.EOF && sent+int64(n) < length)) {
			// the receiver would take other bytes for the next message
			out = out[:lenBeforeRead]
			n = 0
			err = errMalformed
		}

		sent += int64(n)
		if err == nil {
			continue
		}

		if err == io.EOF {
			err = nil
			if chunked {
				out = append(appendFields(append(out, "0\r\n"...), src.Trailer()), "\r\n"...)
			}
		}

		_, writeErr := w.Write(out)
		if err == nil {
			err = writeErr
		}
		return sent, err
	}
}

// appendChunk reads once, into the free memory of out.
func appendChunk(out []byte, src io.Reader) ([]byte, int, error) {
	content := out[len(out)+maxChunkOverhead-2 : min(cap(out), len(out)+blockSize)-2]
	n, err := src.Read(content)
	if n > 0 {
		out = append(strconv.AppendInt(out, int64(n), 16), "\r\n"...)
		out = append(append(out, content[:n]...), "\r\n"...)
	}
	return out, n, err
}

// appendFields writes the fields of a response. A policy can make them from anything that a client has sent, so
// control characters become spaces.
func appendFields(b []byte, h message.Header) []byte {
	for _, f := range h {
		if message.IsFramingHeader(f.Name) || !isToken(f.Name) {
			continue
		}
		b = appendField(b, f.Name, f.Value)
		if !isFieldValue(f.Value) {
			value := b[len(b)-2-len(f.Value) : len(b)-2]
			for i, c := range value {
				if c < ' ' || c == 0x7f {
					value[i] = ' '
				}
			}
		}
	}
	return b
}
