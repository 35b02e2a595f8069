package http1

import (
	"bytes"
	"io"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"minato/internal/proxy/message"
	"minato/test/kit/proxytest"
)

// accepted is a request that has reached the handler.
type accepted struct {
	Method, Target, Host, Protocol, URI string
	Header                              http.Header
	Skipped                             bool   // answered without a look at its body
	Broken                              bool   // its body has ended with an error
	Body                                string // as far as it was read
	End                                 int    // the offset behind a whole body
}

// recorded keeps what is read of a stream.
type recorded struct {
	message.Stream
	content []byte
}

func (r *recorded) Read(p []byte) (int, error) {
	n, err := r.Stream.Read(p)
	r.content = append(r.content, p[:n]...)
	return n, err
}

// forward serves a client, and writes its requests as the Client would. It skips those with a field Skip.
func forward(t *testing.T, input string, pieces []byte) (requests []accepted, toBackend, toClient string) {
	client, backend := &script{text: input, pieces: pieces}, new(bytes.Buffer)
	newServer(t, func(r *message.Request, w message.Responder) {
		a := accepted{Method: strings.Clone(r.Method), Target: strings.Clone(r.Target), Host: strings.Clone(r.Host),
			Protocol: strings.Clone(r.Protocol), URI: strings.Clone(r.Path + r.Query), Header: toMap(r.Header)}
		out, err := appendRequest(nil, r)
		if a.Skipped = err != nil || a.Header["Skip"] != nil; !a.Skipped {
			backend.Write(out)
			if r.Body.Stream != nil {
				block, body := blockPool.Get().(*[blockSize]byte), &recorded{Stream: r.Body.Stream}
				_, err = copyBody(backend, block[:0], body, r.Body.Length, r.Body.Length == message.UnknownLength)
				blockPool.Put(block)
				a.Body, a.Broken = string(body.content), err != nil
			}
			if !a.Broken {
				a.End = client.offset - w.(*exchange).in.Buffered()
			}
		}
		number := []byte(strconv.Itoa(len(requests)))
		requests = append(requests, a)
		if _, err := w.Respond(&message.Response{Status: http.StatusOK, Body: message.BytesBody(number)}); err != nil {
			t.Error(err)
		}
	}).Serve(t.Context(), client, &message.Conn{}, func() {})
	return requests, backend.String(), client.written.String()
}

// earlier is the request of another client. It leaves its bytes in the buffers that are used again.
const earlier = "PUT /secret?secret HTTP/1.1\r\nHost: secret\r\nSecret: secret\r\nExpect: 100-continue\r\n" +
	"Connection: close, upgrade\r\nUpgrade: secret\r\nTransfer-Encoding: chunked\r\n\r\n" +
	"6;secret\r\nsecret\r\n0\r\nSecret: secret\r\n\r\nGET /secret"

// FuzzRequests checks that net/http divides a client's bytes, and the bytes for the backend, into the same requests as
// the server does.
func FuzzRequests(f *testing.F) {
	for _, c := range proxytest.AmbiguousRequests {
		f.Add(c.Request+proxytest.ClosingRequest, []byte{1})
	}
	for _, c := range requestCases {
		if len(c.input) < 1<<10 { // long inputs slow the search down
			f.Add(c.input+proxytest.ClosingRequest, []byte{7, 2, 0})
		}
	}
	f.Add(earlier, []byte{3})
	f.Add("HEAD \n", []byte{})
	f.Fuzz(func(t *testing.T, input string, pieces []byte) {
		forward(t, earlier, nil)
		var first []accepted
		for i, pieces := range [][]byte{nil, pieces} {
			requests, toBackend, toClient := forward(t, input, pieces)
			if i == 0 {
				first = requests
				checkAccepted(t, requests, input)
			} else if !reflect.DeepEqual(requests, first) {
				t.Fatalf("in pieces: %+v\nat once: %+v", requests, first)
			}
			checkForwarded(t, requests, toBackend)
			checkAnswers(t, requests, input, toClient)
		}
	})
}

func checkAccepted(t *testing.T, requests []accepted, input string) {
	in := newReference(input, nil)
	for i, a := range requests {
		in.Discard(len(in.rest()) - len(strings.TrimLeft(in.rest(), "\r\n"))) // ReadRequest skips no empty lines
		r, err := http.ReadRequest(in.Reader)
		if err != nil {
			t.Fatalf("net/http refuses %+v: %v", a, err)
		}
		if r.Method != a.Method || r.RequestURI != a.Target || r.Host != a.Host || r.Proto != a.Protocol ||
			!sameFields(r.Header, a.Header, "Transfer-Encoding", "Trailer") {
			t.Fatalf("accepted %+v\nnet/http reads %+v", a, r)
		}
		body, err := io.ReadAll(r.Body)
		if i < len(requests)-1 && (a.Broken || err != nil || r.Close) {
			t.Fatalf("a request follows %+v (net/http: %v)", a, err)
		}
		if !a.Broken && !a.Skipped && (err != nil || string(body) != a.Body || in.offset() != a.End) {
			t.Fatalf("accepted %+v\nnet/http reads %q up to %d: %v", a, body, in.offset(), err)
		}
	}
}

func checkForwarded(t *testing.T, requests []accepted, toBackend string) {
	in := newReference(toBackend, nil)
	for _, a := range requests {
		if a.Skipped {
			continue
		}
		r, err := http.ReadRequest(in.Reader)
		if err != nil {
			t.Fatalf("net/http refuses %q: %v", toBackend, err)
		}
		body, err := io.ReadAll(r.Body)
		if r.Method != a.Method || r.RequestURI != a.URI || r.Host != a.Host || string(body) != a.Body ||
			(err != nil) != a.Broken || !sameFields(r.Trailer, nil) ||
			!sameFields(r.Header, a.Header, "Connection", "Upgrade", "Content-Length", "Transfer-Encoding", "Trailer") {
			t.Fatalf("accepted %+v\nforwarded %q: %v", a, toBackend, err)
		}
	}
	if in.rest() != "" {
		t.Fatalf("forwarded %q behind the requests", in.rest())
	}
}

func checkAnswers(t *testing.T, requests []accepted, input, toClient string) {
	in, open := newReference(toClient, nil), true
	read := func(method string) (status int, body string) {
		res, err := http.ReadResponse(in.Reader, &http.Request{Method: method})
		if err != nil || !open {
			t.Fatalf("answered %q: %v, open: %v", toClient, err, open)
		}
		content, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatalf("answered %q: %v", toClient, err)
		}
		open = !res.Close
		return res.StatusCode, string(content)
	}
	for i, a := range requests {
		status, body := read(a.Method)
		if status == http.StatusContinue && a.Header["Expect"] != nil && a.Protocol == http11 {
			status, body = read(a.Method)
		}
		if status != http.StatusOK || a.Method != http.MethodHead && body != strconv.Itoa(i) || a.Broken && open {
			t.Fatalf("answered %q to request %d: %+v", toClient, i, a)
		}
	}
	if in.rest() != "" { // only a refusal may follow
		method := http.MethodGet
		if strings.Contains(input, http.MethodHead) && strings.HasSuffix(in.rest(), "\r\n\r\n") {
			method = http.MethodHead // whose refusal has no body
		}
		if status, _ := read(method); status < 400 || open || in.rest() != "" {
			t.Fatalf("answered %q to %d requests", toClient, len(requests))
		}
	}
}
