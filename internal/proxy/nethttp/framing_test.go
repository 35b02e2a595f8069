package nethttp

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"minato/test/kit/proxytest"
)

// scanBy scans requests in pieces of one size, and returns the bytes that net/http would get.
func (f *framingScanner) scanBy(size int, requests []byte) (read []byte, refused bool) {
	for p := range slices.Chunk(bytes.Clone(requests), size) {
		n, err := f.scan(p)
		if read = append(read, p[:n]...); err != nil {
			return read[:bytes.LastIndexByte(read, '\n')+1], true
		}
	}
	return read, false
}

// FuzzFraming: the same bytes are read, and the same are refused, however they arrive. Each request ends where net/http
// ends it.
func FuzzFraming(f *testing.F) {
	for _, c := range proxytest.AmbiguousRequests {
		f.Add([]byte(c.Request + proxytest.ClosingRequest))
	}
	f.Fuzz(func(t *testing.T, requests []byte) {
		if len(requests) > maxLineBytes {
			return // a longer line is left to net/http if it comes in one piece
		}
		want, refused := new(framingScanner).scanBy(maxLineBytes, requests)
		for _, size := range []int{1, 2, 3, 7, 50} {
			if got, r := new(framingScanner).scanBy(size, requests); !bytes.Equal(got, want) || r != refused {
				t.Errorf("%d at a time: %q %t, want %q %t", size, got, r, want, refused)
			}
		}
		unread := bytes.NewReader(want)
		for in := bufio.NewReader(unread); ; {
			r, err := http.ReadRequest(in)
			if err == nil {
				_, err = io.Copy(io.Discard, r.Body)
			}
			if err != nil {
				return
			}
			var own framingScanner
			whole := want[:len(want)-unread.Len()-in.Buffered()]
			if own.scanBy(maxLineBytes, whole); own.state != stateBeforeRequest {
				t.Fatalf("only net/http ends a request after %q", whole)
			}
		}
	})
}

// BenchmarkFraming is what it costs to follow a browser's request.
func BenchmarkFraming(b *testing.B) {
	request := []byte("GET /a/b HTTP/1.1\r\nHost: shop.example.com\r\n" +
		strings.Repeat("X-Some-Header: with a value of usual length\r\n", 12) + "\r\n")
	var f framingScanner
	b.ReportAllocs()
	for b.Loop() {
		if _, err := f.scan(request); err != nil {
			b.Fatal(err)
		}
	}
}
