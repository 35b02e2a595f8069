package message

import (
	"slices"
	"strings"
	"testing"
)

// header makes a header of lines such as "A: b".
func header(lines ...string) (h Header) {
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
	return h
}

func TestReadingAHeader(t *testing.T) {
	h := header("a: 1", "Empty: ", "A: 2", "Cookie: x=1", "cookie: y=2; y=3", "authorization: Basic dTpwOnE=")
	user, password, _ := h.BasicAuth()
	for name, c := range map[string]struct{ got, want string }{
		"the first value":            {h.Get("A"), "1"},
		"a missing value":            {h.Get("B"), ""},
		"a list":                     {h.Join("A"), "1, 2"},
		"a list of one":              {h.Join("Authorization"), "Basic dTpwOnE="},
		"a cookie in a second field": {h.Cookie("y"), "2"},
		"a missing cookie":           {h.Cookie("Y"), ""},
		"credentials":                {user + " " + password, "u p:q"},
		"an upgrade":                 {header("Connection: a,\tUpgrade", "Upgrade: b").Upgrade(), "b"},
		"an upgrade that is alone":   {header("Connection: upgrades", "Upgrade: b").Upgrade(), ""},
	} {
		if c.got != c.want {
			t.Errorf("%s: %q, want %q", name, c.got, c.want)
		}
	}
	if _, found := h.Lookup("empty"); !found {
		t.Error("an empty field is not found")
	}
	if (Field{Name: "chun\u212aed"}).Is("chunked") {
		t.Error("the Kelvin sign counts as a letter")
	}
}

func TestChangingAHeader(t *testing.T) {
	for name, c := range map[string]struct {
		change        func(*Header)
		before, after Header
	}{
		"Set": {func(h *Header) { h.Set("A", "4") }, header("a: 1", "B: 2", "A: 3"), header("B: 2", "A: 4")},
		"Del": {func(h *Header) { h.Del("A") }, header("a: 1", "B: 2", "A: 3", "C: 4"), header("B: 2", "C: 4")},
		"hop by hop": {(*Header).DelHopByHop, header("connection: close", "te: a", "Keep-Alive: a", "Upgrade: a",
			"Proxy-Connection: a", "Proxy-Authenticate: a", "Proxy-Authorization: a", "Content-Length: 1",
			"Transfer-Encoding: a", "Authorization: a"), header("Authorization: a")},
		"named by Connection": {(*Header).DelHopByHop,
			header("a: 1", "Connection: A ,, b", "B: 2", "Connection: c", "C: 3", "D: 4"), header("D: 4")},
	} {
		if c.change(&c.before); !slices.Equal(c.before, c.after) {
			t.Errorf("%s: %v, want %v", name, c.before, c.after)
		}
	}
}

func TestACloneOutlivesItsBuffer(t *testing.T) {
	buffer := []byte("ab")
	clone := Header{{UnsafeString(buffer[:1]), UnsafeString(buffer[1:])}}.Clone()
	if clear(buffer); !slices.Equal(clone, header("a: b")) {
		t.Errorf("%q", clone)
	}
}

func TestResetKeepsNoFieldAndNoLargeMemory(t *testing.T) {
	h := header("A: 1", "B: 2")
	h.Del("A")
	if h = h.Reset(); len(h) != 0 || !slices.Equal(h[:2], make(Header, 2)) {
		t.Errorf("%q", h[:cap(h)])
	}
	if large := make(Header, 1000).Reset(); cap(large) != 0 {
		t.Errorf("room for %d fields is kept", cap(large))
	}
}

func TestNames(t *testing.T) {
	base := NewNameSet("Aa", "Bb", "Cc")
	one, other := base.With("Dd"), base.With("Ee")
	for name, want := range map[string]bool{"aA": true, "dd": true, "Ee": false, "Ab": false, "": false,
		strings.Repeat("a", 32): false} {
		if one.Has(name) != want {
			t.Errorf("%q: want %v", name, want)
		}
	}
	if base.Has("Dd") || other.Has("Dd") {
		t.Error("With changes another set")
	}
}
