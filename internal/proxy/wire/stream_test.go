package wire

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

func expectAll(t *testing.T, from io.Reader, want string) {
	t.Helper()
	if got, err := io.ReadAll(from); string(got) != want || err != nil {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}

func TestAPrefixComesFirst(t *testing.T) {
	ours, theirs := pair(t)
	io.WriteString(theirs, "c")
	theirs.CloseWrite()
	expectAll(t, iotest.OneByteReader(WithPrefix(ours, []byte("ab"))), "abc")
}

func TestLingerLetsAClientFinishAndReadTheResponse(t *testing.T) {
	client, ours := pair(t)
	go func() {
		io.WriteString(ours, "response")
		Linger(ours)
		ours.Close()
	}()
	if _, err := client.Write(large); err != nil {
		t.Error(err)
	}
	expectAll(t, client, "response")
}

func TestLingerEnds(t *testing.T) {
	for pause, want := range map[time.Duration]time.Duration{time.Hour: lingerReadTimeout,
		time.Second: lingerTotalTimeout} {
		synctest.Test(t, func(t *testing.T) {
			ours, client := net.Pipe()
			go func() {
				for t.Context().Err() == nil {
					client.Write([]byte("x"))
					select {
					case <-time.After(pause):
					case <-t.Context().Done():
					}
				}
			}()
			begin := time.Now()
			Linger(ours)
			if ours.Close(); time.Since(begin) != want {
				t.Errorf("a byte every %v: ends after %v, want %v", pause, time.Since(begin), want)
			}
		})
	}
}

// joined returns the outer ends of a tunnel, and a function that waits for the end of Join.
func joined(ctx context.Context, t *testing.T, last time.Duration) (client, backend *net.TCPConn, await func()) {
	front, client := pair(t)
	back, backend := pair(t)
	front.SetReadDeadline(ExpiredDeadline()) // that of the request
	done := make(chan struct{})
	go func() {
		CopyBidirectional(ctx, WithPrefix(front, []byte("early ")), back, last)
		close(done)
	}()
	return client, backend, func() {
		select {
		case <-done:
		case <-time.After(long):
			t.Error("Join goes on")
		}
	}
}

func TestJoinEndsEachDirectionByItself(t *testing.T) {
	client, backend, await := joined(t.Context(), t, long)
	io.WriteString(client, "up")
	client.CloseWrite()
	expectAll(t, backend, "early up")
	io.WriteString(backend, "down")
	backend.CloseWrite()
	expectAll(t, client, "down")
	await()

	client, backend, await = joined(t.Context(), t, long)
	backend.CloseWrite()
	expectAll(t, client, "")
	io.WriteString(client, "late")
	client.CloseWrite()
	expectAll(t, backend, "early late")
	await()
}

func TestJoinEndsWithoutTheClient(t *testing.T) {
	for name, c := range map[string]struct {
		last time.Duration
		act  func(backend *net.TCPConn, cancel func())
	}{
		"the backend ends":   {short, func(b *net.TCPConn, _ func()) { b.CloseWrite() }},
		"the backend resets": {time.Hour, func(b *net.TCPConn, _ func()) { b.SetLinger(0); b.Close() }},
		"the context ends":   {time.Hour, func(_ *net.TCPConn, cancel func()) { cancel() }},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			_, backend, await := joined(ctx, t, c.last)
			if _, err := io.ReadFull(backend, make([]byte, len("early "))); err != nil {
				t.Fatal(err)
			}
			c.act(backend, cancel)
			await()
		})
	}
}
