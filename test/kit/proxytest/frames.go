package proxytest

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// FrameClient is an HTTP/2 client that sends individual frames, including invalid ones. One goroutine may write while
// another reads.
type FrameClient struct {
	*http2.Framer
	encoder *hpack.Encoder
	block   bytes.Buffer
}

// NewFrameClient returns a client that has sent the connection preface and its SETTINGS. The next read reports any
// error.
func NewFrameClient(w io.Writer, r io.Reader, settings ...http2.Setting) *FrameClient {
	f := &FrameClient{Framer: http2.NewFramer(w, r)}
	f.AllowIllegalWrites = true
	f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	f.encoder = hpack.NewEncoder(&f.block)
	f.SetMaxReadFrameSize(16 << 10)

	_, _ = io.WriteString(w, http2.ClientPreface)
	_ = f.WriteSettings(settings...)
	return f
}

// RequestFields returns the pseudo-headers of a request for the host "x", followed by extra, each as name=value.
func RequestFields(method, path string, extra ...string) []string {
	return append([]string{":method=" + method, ":scheme=http", ":authority=x", ":path=" + path}, extra...)
}

// EncodeHeaderBlock compresses fields, each of which is written as name=value.
func (f *FrameClient) EncodeHeaderBlock(fields ...string) []byte {
	f.block.Reset()
	for _, field := range fields {
		name, value, _ := strings.Cut(field, "=")
		_ = f.encoder.WriteField(hpack.HeaderField{Name: name, Value: value}) // a bytes.Buffer never fails
	}
	return bytes.Clone(f.block.Bytes())
}

// SendHeaders sends a header block in as few frames as it needs.
func (f *FrameClient) SendHeaders(id uint32, end bool, fields ...string) error {
	return f.SendHeaderFragments(http2.HeadersFrameParam{
		StreamID:      id,
		EndStream:     end,
		BlockFragment: f.EncodeHeaderBlock(fields...),
	}, 16<<10)
}

// SendHeaderFragments sends a header block as HEADERS and CONTINUATION frames of at most size bytes each.
func (f *FrameClient) SendHeaderFragments(p http2.HeadersFrameParam, size int) error {
	n := min(size, len(p.BlockFragment))
	rest := p.BlockFragment[n:]
	p.BlockFragment = p.BlockFragment[:n]
	p.EndHeaders = len(rest) == 0
	err := f.WriteHeaders(p)
	for ; len(rest) > 0 && err == nil; rest = rest[n:] {
		n = min(size, len(rest))
		err = f.WriteContinuation(p.StreamID, n == len(rest), rest[:n])
	}
	return err
}

// DescribeFrame summarizes a frame's stream ID, type and content, such as "1 DATA 5 END". It omits the Date header.
func DescribeFrame(frame http2.Frame) string {
	text := fmt.Sprint(frame.Header().StreamID, " ", frame.Header().Type)
	switch f := frame.(type) {
	case *http2.MetaHeadersFrame:
		for _, field := range f.Fields {
			if field.Name != "date" {
				text += " " + field.Name + "=" + field.Value
			}
		}
	case *http2.DataFrame:
		text += fmt.Sprint(" ", len(f.Data()))
	case *http2.WindowUpdateFrame:
		text += fmt.Sprint(" ", f.Increment)
	case *http2.RSTStreamFrame:
		text += " " + f.ErrCode.String()
	case *http2.GoAwayFrame:
		text += fmt.Sprint(" ", f.LastStreamID, " ", f.ErrCode)
	}

	if f, ok := frame.(interface{ StreamEnded() bool }); ok && f.StreamEnded() {
		text += " END"
	}
	return text
}
