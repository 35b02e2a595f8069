package http1

import (
	"bufio"
	"bytes"
	"io"
	"strconv"
	"strings"

	"minato/internal/proxy/message"
)

// Limits for chunked encoding. Chunk extensions are discarded, so without a limit a peer could send them endlessly.
const (
	maxChunkLineBytes = 4 << 10 // the size and its extensions
	maxExtensionBytes = 16 << 10
	maxTrailerBytes   = 8 << 10
)

// bodyReader reads the body of one HTTP/1.x message and decodes chunks. It never consumes bytes of the next message.
type bodyReader struct {
	r              *bufio.Reader
	remaining      int64 // bytes left in the body or chunk; message.UnknownLength reads until EOF
	chunked        bool
	inChunk        bool // a chunk has started, so a CRLF precedes the next chunk size
	extensionBytes int  // bytes of chunk extensions not yet offset by content; see maxExtensionBytes
	err            error
	trailerLines   headBuffer
	trailer        message.Header
}

// reset prepares the reader for a new body. An unchunked body of message.UnknownLength ends when the connection closes.
func (b *bodyReader) reset(r *bufio.Reader, length int64, chunked bool) {
	b.trailerLines.reset(maxTrailerBytes)
	*b = bodyReader{r: r, remaining: length, chunked: chunked, trailerLines: b.trailerLines, trailer: b.trailer.Reset()}
	if chunked {
		b.remaining = 0
	} else if length == 0 {
		b.err = io.EOF
	}
}

// Read implements io.Reader. It returns io.EOF together with the last bytes when it can, so that the connection can be
// released before those bytes are forwarded.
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
	b.extensionBytes = max(0, b.extensionBytes-n) // each byte of content allows one more byte of chunk extensions
	b.remaining -= int64(n)
	switch {
	case b.remaining == 0 && !b.chunked:
		b.err = io.EOF
	case err != nil:
		b.err = eofAsUnexpected(err)
	case b.remaining == 0 && b.Ready(): // look at the next chunk now, to return io.EOF if the body ends here
		b.err = b.readChunkHeader()
	}
	return n, b.err
}

// Ready reports whether Read can return without waiting.
func (b *bodyReader) Ready() bool {
	if b.err != nil || !b.chunked || b.remaining > 0 {
		return b.err != nil || b.r.Buffered() > 0
	}

	// The reader is between two chunks. Read will not block if the next size line and one more byte are buffered.
	buffered, _ := b.r.Peek(b.r.Buffered())
	line, rest, lineComplete := bytes.Cut(bytes.TrimPrefix(buffered, []byte("\r\n")), []byte("\n"))
	if lineComplete && bytes.HasPrefix(line, []byte("0")) { // may be the last chunk, so wait for the trailer's end
		return bytes.HasPrefix(rest, []byte("\r\n")) || bytes.Contains(rest, []byte("\r\n\r\n"))
	}
	return len(rest) > 0
}

// Trailer implements message.Stream.
func (b *bodyReader) Trailer() message.Header { return b.trailer }

// readChunkHeader consumes everything before the next chunk's data. After the last chunk it reads the trailer and
// returns io.EOF.
func (b *bodyReader) readChunkHeader() error {
	// The previous chunk's data must end with CRLF.
	if b.inChunk {
		end, err := b.r.Peek(2)
		if err != nil {
			return eofAsUnexpected(err)
		}
		if string(end) != "\r\n" {
			return message.ErrAmbiguousFraming
		}
		_, _ = b.r.Discard(2) // cannot fail after Peek
	}

	raw, err := b.r.ReadSlice('\n')
	if err != nil && err != bufio.ErrBufferFull { // a line that is too long is rejected below
		return eofAsUnexpected(err)
	}

	line, crlf := strings.CutSuffix(message.UnsafeString(raw), "\r\n")
	digits, extension, hasExtension := strings.Cut(line, ";")
	if !hasExtension {
		digits = strings.TrimRight(digits, " \t")
	}

	size, ok := message.ParseNumber(digits, 16)
	// A chunk size has at most 16 hex digits, so count the rest of the line as chunk extensions.
	b.extensionBytes += max(0, len(line)-16)
	wellFormed := crlf && ok && len(digits) <= 16 && isValidFieldValue(extension)
	tooLong := len(raw) >= maxChunkLineBytes || b.extensionBytes > maxExtensionBytes
	if !wellFormed || tooLong {
		return message.ErrAmbiguousFraming
	}

	b.remaining = size
	b.inChunk = true
	if size > 0 {
		return nil
	}
	return b.readTrailer()
}

// readTrailer reads the fields after the last chunk. It returns io.EOF on success, because the body has then ended.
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

// maxChunkOverhead is the most that chunked encoding adds to one block of data: four hex digits and two CRLFs.
const maxChunkOverhead = 8

// copyBody writes the bytes already in out, such as a header, followed by the body from src. It collects data while src
// has some ready, so a short message takes one write. The spare capacity of out is the copy buffer, and must not be
// zero.
func copyBody(w io.Writer, out []byte, src message.Stream, length int64, chunked bool) (sent int64, err error) {
	for {
		// Flush if the next read would block, or if the buffer is nearly full.
		if len(out) > 0 && (!src.Ready() || cap(out)-len(out) <= 2*maxChunkOverhead) {
			if _, err := w.Write(out); err != nil {
				return sent, err
			}
			out = out[:0]
		}

		lenBeforeRead := len(out)
		var n int
		var err error
		if chunked {
			out, n, err = appendChunk(out, src)
		} else {
			n, err = src.Read(out[len(out):cap(out)])
			out = out[:len(out)+n]
		}

		total := sent + int64(n)
		wrongLength := length >= 0 && (total > length || (err == io.EOF && total < length))
		if wrongLength {
			// Drop this read and fail. Otherwise the receiver would misjudge where the next message starts.
			out = out[:lenBeforeRead]
			n = 0
			err = errMalformed
		}

		sent += int64(n)
		if err == nil {
			continue
		}

		// The body has ended or failed, so write what is left. Only a complete body gets the closing chunk.
		if err == io.EOF {
			err = nil
			if chunked {
				out = append(out, "0\r\n"...)
				out = appendFields(out, src.Trailer())
				out = append(out, "\r\n"...)
			}
		}

		_, writeErr := w.Write(out)
		if err == nil {
			err = writeErr
		}
		return sent, err
	}
}

// appendChunk reads once from src into the spare capacity of out, and encodes the data as one chunk. It returns the
// extended buffer and the result of the read.
func appendChunk(out []byte, src io.Reader) ([]byte, int, error) {
	// Read into out itself, leaving room for the size line before the data and for CRLF after it.
	content := out[len(out)+maxChunkOverhead-2 : min(cap(out), len(out)+blockSize)-2]
	n, err := src.Read(content)
	if n > 0 {
		out = strconv.AppendInt(out, int64(n), 16)
		out = append(out, "\r\n"...)
		out = append(out, content[:n]...)
		out = append(out, "\r\n"...)
	}
	return out, n, err
}

// appendFields appends header or trailer fields to b, skipping framing headers and invalid names. It replaces control
// characters with spaces, because a route's configuration can build values from client input.
func appendFields(b []byte, h message.Header) []byte {
	for _, f := range h {
		if message.IsFramingHeader(f.Name) || !isToken(f.Name) {
			continue
		}

		b = appendField(b, f.Name, f.Value)
		if !isValidFieldValue(f.Value) {
			value := b[len(b)-2-len(f.Value) : len(b)-2] // the copy that was just appended, without its CRLF
			for i, c := range value {
				if c < ' ' || c == 0x7f {
					value[i] = ' '
				}
			}
		}
	}
	return b
}
