package nethttp

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

type informerFunc func(message.Header)

func (f informerFunc) WriteInterim(_ int, h message.Header) { f(h) }

// hinting starts a backend that sends numbered early hints. It returns a function that asks for some.
func hinting(t *testing.T, protocol model.UpstreamProtocol) func(hints int, to informerFunc) error {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hints, _ := strconv.Atoi(r.URL.RawQuery)
		for i := range hints {
			w.Header().Set("Link", strconv.Itoa(i))
			w.WriteHeader(http.StatusEarlyHints)
		}
	}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	c := NewClient(func(context.Context) (net.Conn, *wire.BackendConn, error) {
		conn, err := net.Dial("tcp", s.Listener.Addr().String())
		if err != nil {
			return nil, nil, err
		}
		socket, err := wire.NewBackendConn(conn, time.Hour, time.Hour)
		return socket, socket, err
	}, protocol, time.Hour, time.Hour)
	t.Cleanup(c.CloseIdle)
	return func(hints int, to informerFunc) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var res message.Response
		if err := c.RoundTrip(ctx, &message.Request{Method: http.MethodGet, Host: "a", Path: "/",
			Query: "?" + strconv.Itoa(hints), InterimWriter: to}, &res); err != nil {
			return err
		}
		res.Body.Close()
		return nil
	}
}

func TestAClientThatTakesNoHintDoesNotStopASharedConnection(t *testing.T) {
	ask := hinting(t, model.GRPC)
	if err := ask(1, func(message.Header) {
		if err := ask(0, nil); err != nil {
			t.Error("another request on the connection has failed: ", err)
		}
	}); err != nil {
		t.Error(err)
	}
}

func TestHintsArriveInOrderUpToTheirLimit(t *testing.T) {
	for _, protocol := range []model.UpstreamProtocol{model.HTTP, model.GRPC} {
		ask := hinting(t, protocol)
		var got []int
		err := ask(15, func(h message.Header) {
			n, _ := strconv.Atoi(h.Get("Link"))
			got = append(got, n)
		})
		if err != nil || len(got) != 15 || !slices.IsSorted(got) {
			t.Errorf("%v: got the hints %v, and %v", protocol, got, err)
		}
		if err := ask(16, func(message.Header) {}); !strings.Contains(fmt.Sprint(err), message.ErrTooManyInterim.Error()) {
			t.Errorf("%v: with one more, got %v", protocol, err)
		}
	}
}
