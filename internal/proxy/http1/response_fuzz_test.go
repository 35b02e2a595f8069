package http1

import (
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"net/textproto"
	"reflect"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// situation has the circumstances of a response as bits.
type situation byte

const (
	askedWithHEAD situation = 1 << iota
	askedInHTTP10
	endsWithReset
)

func (s situation) method() string {
	if s&askedWithHEAD != 0 {
		return http.MethodHead
	}
	return http.MethodGet
}

func (s situation) end() error {
	if s&endsWithReset != 0 {
		return syscall.ECONNRESET
	}
	return nil
}

// relayed says what has become of a backend's bytes.
type relayed struct {
	outcome  string // "refused", "broken", "closed" or "kept"
	consumed int
	toClient string
}

// relay answers one request of a client with the bytes of a backend.
func relay(t *testing.T, answer string, pieces []byte, s situation) relayed {
	backend := &script{text: answer, pieces: pieces, end: s.end()}
	c := NewClient(func(context.Context) (net.Conn, *wire.BackendConn, error) {
		return backend, &wire.BackendConn{Conn: &wire.Conn{Conn: backend}}, nil
	}, wait)
	c.idle.expiryScheduled = true // or each run would leave a timer
	client, outcome := &script{text: s.method() + " / HTTP/1.1\r\nHost: x\r\n\r\n"}, "refused"
	if s&askedInHTTP10 != 0 {
		client.text = s.method() + " / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"
	}
	newServer(t, func(r *message.Request, w message.Responder) {
		var res message.Response
		if r.InterimWriter = w; c.RoundTrip(t.Context(), r, &res) != nil {
			return
		}
		defer res.Body.Close()
		outcome = "closed"
		if _, err := w.Respond(&res); err != nil {
			outcome = "broken"
		}
	}).Serve(t.Context(), client, &message.Conn{}, func() {})
	if c.idle.kept() > 0 {
		if outcome != "closed" {
			t.Fatalf("the connection is kept, but the response is %s", outcome)
		}
		outcome = "kept"
	}
	return relayed{outcome, backend.offset, client.written.String()}
}

// reading is a response as net/http reads it, without the parts that belong to one connection.
type reading struct {
	Status          int
	Header, Trailer http.Header
	Body            string
}

// readResponses reads up to the end of the final response. last says that no other one may follow.
func readResponses(in reference, method string) (all []reading, last bool, err error) {
	for {
		head := in.rest()
		res, err := http.ReadResponse(in.Reader, &http.Request{Method: method})
		if err != nil {
			return all, true, err
		}
		// net/http removes a field Connection that has "close", together with the other names in it.
		_, fields, _ := strings.Cut(head[:len(head)-len(in.rest())], "\n")
		raw, _ := textproto.NewReader(newReference(fields, nil).Reader).ReadMIMEHeader()
		for name := range strings.SplitSeq(strings.Join(raw["Connection"], ","), ",") {
			if name = strings.Trim(name, " \t"); !strings.EqualFold(name, "close") {
				res.Header.Del(name)
			}
		}
		body, err := io.ReadAll(res.Body)
		if res.StatusCode != http.StatusContinue {
			all = append(all, reading{res.StatusCode, endToEnd(res.Header), endToEnd(res.Trailer), string(body)})
		}
		if res.StatusCode >= 200 || err != nil {
			return all, res.Close, err
		}
	}
}

// endToEnd returns the fields that a proxy passes on. The number of spaces in place of a fold is free.
func endToEnd(h http.Header) http.Header {
	kept := http.Header{}
	for name, values := range h {
		switch name {
		case "Connection", "Content-Length", "Transfer-Encoding", "Upgrade", "Keep-Alive", "Proxy-Connection",
			"Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer":
			continue
		}
		for _, value := range values {
			words := strings.FieldsFunc(value, func(r rune) bool { return r == ' ' })
			kept[name] = append(kept[name], strings.Join(words, " "))
		}
	}
	maps.DeleteFunc(kept, func(name string, _ []string) bool { return strings.Contains(name, " ") })
	return kept
}

var (
	heads     = regexp.MustCompile(`^(HTTP/1\.. +1(?s:.*?)\n\r?\n)*(?s:.*?)\n\r?\n`)
	wellNamed = regexp.MustCompile("^[-!#$%&'*+.^`|~\\w]+:")
)

// withoutMalformedLines removes the lines of the heads that net/http would refuse, with their folds.
func withoutMalformedLines(answer string) string {
	var clean strings.Builder
	all, first, keep := heads.FindString(answer), true, true
	for line := range strings.Lines(all) {
		empty := line == "\n" || line == "\r\n"
		if line[0] != ' ' && line[0] != '\t' {
			keep = first || empty || wellNamed.MatchString(line)
		}
		if first = empty; keep {
			clean.WriteString(line)
		}
	}
	return clean.String() + answer[len(all):]
}

func checkRelayed(t *testing.T, r relayed, answer string, s situation) {
	client := newReference(r.toClient, nil)
	got, _, gotErr := readResponses(client, s.method())
	if r.outcome == "refused" || r.outcome == "broken" {
		if gotErr == nil && s&askedInHTTP10 == 0 {
			t.Fatalf("a %s response looks complete: %q", r.outcome, r.toClient)
		}
		return
	}
	clean := withoutMalformedLines(answer)
	if clean != answer && r.outcome == "kept" {
		t.Fatal("the connection is kept after a malformed line")
	}
	backend := newReference(clean, s.end())
	want, last, err := readResponses(backend, s.method())
	if err != nil || gotErr != nil || client.rest() != "" {
		t.Fatalf("sent %q: %v; from the backend: %v", r.toClient, gotErr, err)
	}
	if r.outcome == "kept" && (last || r.consumed != backend.offset()) {
		t.Fatalf("kept after %d bytes; net/http reads %d, last: %v", r.consumed, backend.offset(), last)
	}
	if s&askedInHTTP10 != 0 { // it knows neither interim responses nor trailers
		want = want[len(want)-1:]
		clear(want[0].Trailer)
	}
	if want[len(want)-1].Header["Date"] == nil {
		got[len(got)-1].Header.Del("Date")
	}
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("the client reads %+v\nthe backend has sent %+v", got, want)
	}
}

// FuzzResponses checks that net/http reads the same from a backend's bytes as from the bytes for the client.
func FuzzResponses(f *testing.F) {
	for _, c := range responseCases {
		if len(c.answer) < 1<<10 { // long inputs slow the search down
			for s := range 2 * endsWithReset {
				f.Add(c.answer, []byte{byte(s)}, byte(s))
			}
		}
	}
	f.Fuzz(func(t *testing.T, answer string, pieces []byte, bits byte) {
		s := situation(bits)
		relay(t, inChunks+"6\r\nsecret\r\n0\r\nSecret: secret\r\n\r\nsecret", nil, 0) // stays in the buffers
		whole, divided := relay(t, answer, nil, s), relay(t, answer, pieces, s)
		checkRelayed(t, whole, answer, s)
		checkRelayed(t, divided, answer, s)
		// Bytes behind the response close the connection only if they have arrived.
		if same := strings.NewReplacer("kept", "closed"); whole.outcome != divided.outcome &&
			same.Replace(whole.outcome) != same.Replace(divided.outcome) {
			t.Fatalf("%s at once, %s in pieces", whole.outcome, divided.outcome)
		}
	})
}
