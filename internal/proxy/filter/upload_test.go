package filter

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// TestAClosedBodyIsReadByNobody: a Transport may go on reading the body of a request when the exchange has ended. The
// engine then uses the body for the next request, so the test gives none.
func TestAClosedBodyIsReadByNobody(t *testing.T) {
	for name, end := range map[string]func(*upload){
		"Close": func(u *upload) { u.Close() }, "stop": func(u *upload) { u.closeAndWait() },
	} {
		u := new(upload)
		end(u)
		if _, err := u.Read(make([]byte, 1)); !u.Ready() || !errors.Is(err, net.ErrClosed) {
			t.Errorf("after %s: %v", name, err)
		}
	}
}

// quietClient sends nothing, and has the deadlines of a connection.
type quietClient struct {
	message.Responder
	conn net.Conn
}

func (c quietClient) SetReadDeadline(t time.Time) error { return c.conn.SetReadDeadline(t) }

// streamOf is a message.Stream that can only be read.
type streamOf struct {
	message.Stream
	from io.Reader
}

func (s streamOf) Read(p []byte) (int, error) { return s.from.Read(p) }

func TestAClientMayBeSilentWhileItIsAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, _ := net.Pipe()
		u := &upload{Stream: streamOf{from: conn}, client: quietClient{conn: conn}, readTimeout: time.Minute}
		go func() {
			response := &duplexResponse{Stream: streamOf{from: strings.NewReader(strings.Repeat("a", 60))}, upload: u}
			for range 60 {
				time.Sleep(5 * time.Second)
				response.Read(make([]byte, 1))
			}
		}()
		began := time.Now()
		if _, err := u.Read(make([]byte, 1)); !wire.IsTimeout(err) ||
			time.Since(began).Truncate(time.Second) != 6*time.Minute {
			t.Errorf("after five minutes of messages, the upload ends at %s: %v", time.Since(began), err)
		}
	})
}
