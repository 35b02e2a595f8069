package compress

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/andybalholm/brotli"

	"minato/internal/proxy/message"
)

// backend has parts, each of which arrives only when it is waited for.
type backend struct {
	parts []string
	end   error
	waits int
}

func (b *backend) Read(p []byte) (int, error) {
	if b.waits++; len(b.parts) == 0 {
		return 0, b.end
	}
	n := copy(p, b.parts[0])
	if b.parts[0] = b.parts[0][n:]; b.parts[0] == "" {
		b.parts = b.parts[1:]
	}
	return n, nil
}

func (*backend) Ready() bool             { return false }
func (*backend) Trailer() message.Header { return nil }
func (*backend) Close() error            { return nil }

func decode(c Encoding, encoded string) (string, error) {
	var r io.Reader = brotli.NewReader(strings.NewReader(encoded))
	if c == Gzip {
		var err error
		if r, err = gzip.NewReader(strings.NewReader(encoded)); err != nil {
			return "", err
		}
	}
	plain, err := io.ReadAll(r)
	return string(plain), err
}

func eachCoding(t *testing.T, f func(*testing.T, Encoding, *EncoderPool)) {
	for _, c := range []Encoding{Gzip, Brotli} {
		t.Run(c.String(), func(t *testing.T) { f(t, c, new(EncoderPool)) })
	}
}

func TestEveryLevelCanBeDecodedWhenItsEncoderIsUsedAgain(t *testing.T) {
	eachCoding(t, func(t *testing.T, c Encoding, e *EncoderPool) {
		for level := range 12 {
			for _, lines := range []int{10, 20_000, 0, 300} {
				want := strings.Repeat(fmt.Sprintln("line of a text with", lines), lines)
				s := e.Encode(c, level, &backend{parts: []string{want}, end: io.EOF})
				encoded, _ := io.ReadAll(s)
				s.Close()
				if got, err := decode(c, string(encoded)); got != want || err != nil {
					t.Errorf("level %d: %d of %d bytes, %v", level, len(got), len(want), err)
				}
			}
		}
	})
}

func TestAnEventIsSentBeforeTheNextIsWaitedFor(t *testing.T) {
	eachCoding(t, func(t *testing.T, c Encoding, e *EncoderPool) {
		from := &backend{parts: []string{"a", "b", "c"}, end: io.EOF}
		s, encoded, p := e.Encode(c, 4, from), "", make([]byte, 3)
		for _, want := range []string{"a", "ab", "abc"} {
			for more := true; more; more = s.Ready() {
				n, _ := s.Read(p)
				encoded += string(p[:n])
			}
			if got, _ := decode(c, encoded); got != want || from.waits != len(want) {
				t.Fatalf("the client has %q after %d waits, want %q", got, from.waits, want)
			}
		}
	})
}

func TestABrokenResponseStaysBroken(t *testing.T) {
	eachCoding(t, func(t *testing.T, c Encoding, e *EncoderPool) {
		encoded, err := io.ReadAll(e.Encode(c, 4, &backend{parts: []string{"half"}, end: io.ErrUnexpectedEOF}))
		if _, decodeErr := decode(c, string(encoded)); !errors.Is(err, io.ErrUnexpectedEOF) || decodeErr == nil {
			t.Errorf("the engine gets %v, and the client %v", err, decodeErr)
		}
	})
}

func TestEncodersAreLimited(t *testing.T) {
	eachCoding(t, func(t *testing.T, c Encoding, e *EncoderPool) {
		begin := func() message.Stream { return e.Encode(c, 1, &backend{end: io.EOF}) }
		var all []message.Stream
		for _, most := c.limits(); most > 0; most-- {
			all = append(all, begin())
		}
		io.ReadAll(all[0])
		all[0].Close()
		all[1].Close()
		if first, second, third := begin(), begin(), begin(); first == nil || second == nil || third != nil {
			t.Errorf("after two have ended, the next ones begin: %t, %t, %t", first != nil, second != nil, third != nil)
		}
	})
}
