package filter

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"minato/internal/proxy/message"
)

// pieces is a stream whose bytes are never there before they are read.
type pieces struct{ io.Reader }

func (pieces) Ready() bool             { return false }
func (pieces) Trailer() message.Header { return nil }
func (pieces) Close() error            { return nil }

func TestTextsAreReplacedWhereverReadsEnd(t *testing.T) {
	long := strings.Repeat("aab", 20_000)
	for _, c := range []struct {
		pairs    []substitution
		once     bool
		in, want string
	}{
		{[]substitution{{"</body>", "X"}}, true, "<</BODY></body></bo", "<X</body></bo"},
		{[]substitution{{"ab", "abab"}, {"c", ""}}, false, "aabcAbc", "aabababab"},
		{[]substitution{{"abc", "1"}, {"ab", "2"}}, false, "abcabdab", "12d2"},
		{[]substitution{{"a", "1"}, {"a", "2"}}, true, "aaa", "12a"},
		{[]substitution{{"ab", "-"}}, false, long, strings.Repeat("a-", 20_000)},
	} {
		for cut := range min(len(c.in), 20) {
			for _, in := range []io.Reader{iotest.OneByteReader(strings.NewReader(c.in)),
				iotest.DataErrReader(io.MultiReader(strings.NewReader(c.in[:cut]), strings.NewReader(c.in[cut:])))} {
				got, err := io.ReadAll(iotest.HalfReader(newSubFilterStream(pieces{in}, slices.Clone(c.pairs), c.once)))
				if string(got) != c.want || err != nil {
					t.Fatalf("%.20s, cut at %d: %.20s, %v; want %.20s", c.in, cut, got, err, c.want)
				}
			}
		}
	}
}

func TestOnlyTheBeginningOfATextIsHeldBack(t *testing.T) {
	in := io.MultiReader(strings.NewReader("event </bo"), iotest.ErrReader(io.ErrUnexpectedEOF))
	s, p := newSubFilterStream(pieces{in}, []substitution{{"</body>", "X"}}, true), make([]byte, 100)
	if n, err := s.Read(p); string(p[:n]) != "event " || err != nil || s.Ready() {
		t.Errorf("read %q, %v; ready: %t", p[:n], err, s.Ready())
	}
	if rest, err := io.ReadAll(s); string(rest) != "</bo" || !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a stream that breaks off ends with %q, %v", rest, err)
	}
}
