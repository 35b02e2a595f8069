package wire

import (
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// recorder is a connection that notes each write, and lets it wait for gate.
type recorder struct {
	net.Conn
	gate   chan struct{}
	err    error
	events []string
}

func (r *recorder) Write(p []byte) (int, error) {
	<-r.gate
	r.events = append(r.events, string(p))
	return len(p), r.err
}

func (r *recorder) Close() error                    { r.events = append(r.events, "close"); return nil }
func (r *recorder) SetReadDeadline(time.Time) error { return nil }

// records writes each byte by itself, as TLS does it with its records.
type records struct{ net.Conn }

func (r records) Write(p []byte) (int, error) {
	for i := range p {
		if _, err := r.Conn.Write(p[i : i+1]); err != nil {
			return i, err
		}
	}
	return len(p), nil
}

func TestTheRecordsOfOneWriteGoOutTogether(t *testing.T) {
	socket := &recorder{gate: make(chan struct{})}
	close(socket.gate)
	b := &BatchConn{Conn: socket}
	top := b.WrapTLS(records{b})
	io.WriteString(top, "abc")
	io.WriteString(b, "alert")
	io.WriteString(top, strings.Repeat("x", maxBatchSize+2))
	if want := []string{"abc", "alert", strings.Repeat("x", maxBatchSize+1), "x"}; !slices.Equal(socket.events, want) {
		t.Errorf("%.10q", socket.events)
	}
}

func TestWritesBehindKeepTheirOrderAndPrecedeTheClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := &recorder{gate: make(chan struct{})}
		b := &BatchConn{Conn: socket}
		b.EnableAsyncWrites()
		io.WriteString(b, "a")
		synctest.Wait() // for the client
		io.WriteString(b, "b")
		io.WriteString(b, "c")
		b.Close()
		close(socket.gate)
		synctest.Wait()
		if want := []string{"a", "bc", "close"}; !slices.Equal(socket.events, want) {
			t.Errorf("%q", socket.events)
		}
	})
}

func TestAFailedWriteBehindEndsTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := &recorder{gate: make(chan struct{}), err: io.ErrClosedPipe}
		close(socket.gate)
		b := &BatchConn{Conn: socket}
		b.EnableAsyncWrites()
		io.WriteString(b, "a")
		synctest.Wait()
		if _, err := io.WriteString(b, "b"); err != socket.err || !slices.Equal(socket.events, []string{"a", "close"}) {
			t.Errorf("%v after %q", err, socket.events)
		}
	})
}
