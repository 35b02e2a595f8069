package nethttp

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// A server that stops has set Connection before the handler runs.
func TestEarlyHintsLeaveTheHeaderOfTheResponseAsItWas(t *testing.T) {
	w := httptest.NewRecorder()
	w.Header().Set("Connection", "close")
	x := &exchange{client: new(clientConn), ioTimeout: time.Minute, w: w, request: message.Request{Protocol: "HTTP/1.1"}}
	x.WriteInterim(http.StatusEarlyHints, message.Header{{Name: "Link", Value: "</a>"}})
	if hints := w.Result().Header; len(hints) != 1 || hints.Get("Link") != "</a>" {
		t.Errorf("the hints have %v", hints)
	}
	if h := w.Header(); len(h) != 1 || h.Get("Connection") != "close" {
		t.Errorf("the response has %v", h)
	}
}

func TestEarlyHintsAreNotWrittenBesideA100Continue(t *testing.T) {
	for ended, want := range map[bool]int{false: 0, true: http.StatusEarlyHints} {
		w := new(httptest.ResponseRecorder)
		x := &exchange{client: &clientConn{http1Conn: new(framingCheckConn)}, w: w}
		x.request.Header.Add("Expect", "100-continue")
		x.request.Body.Stream = &x.upload
		x.upload.sawEOF.Store(ended)
		if x.WriteInterim(http.StatusEarlyHints, nil); w.Code != want {
			t.Errorf("the body has ended: %t; the client gets %d", ended, w.Code)
		}
	}
}

func TestAnErrorDuringAnUploadIsSentWellBeforeItsStreamIsReset(t *testing.T) {
	w := httptest.NewRecorder()
	x := &exchange{w: w, controller: *http.NewResponseController(w), client: new(clientConn), ioTimeout: time.Minute}
	x.request.Body.Stream = &x.upload
	began := time.Now()
	_, err := x.Respond(&message.Response{Status: 413, Body: message.BytesBody([]byte("too large"))})
	if took := time.Since(began); err != nil || !w.Flushed || took < wire.LongWaitThreshold {
		t.Errorf("it returns after %s with %v; flushed: %t", took, err, w.Flushed)
	}
}

// fullStream is a stream whose client takes nothing, so that a write lasts until its deadline.
type fullStream struct {
	http.ResponseWriter
	expired chan struct{}
}

func (s fullStream) WriteHeader(int)                  { <-s.expired }
func (s fullStream) SetWriteDeadline(time.Time) error { close(s.expired); return nil }

func TestNoResponseFollowsEarlyHintsThatWereCut(t *testing.T) {
	w := fullStream{httptest.NewRecorder(), make(chan struct{})}
	x := &exchange{client: new(clientConn), ioTimeout: time.Millisecond, w: w, controller: *http.NewResponseController(w)}
	x.WriteInterim(http.StatusEarlyHints, nil)
	if _, err := x.Respond(&message.Response{Status: http.StatusNoContent}); err == nil || x.responseSent {
		t.Errorf("the response counts as sent: %v", err)
	}
}
