package portforward

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// piped is a Stream that reads from one pipe and writes to another, so that each direction can end alone.
type piped struct {
	net.Conn
	out net.Conn
}

func (p piped) Write(b []byte) (int, error) { return p.out.Write(b) }
func (p piped) CloseWrite() error           { return p.out.Close() }
func (p piped) Close() error                { p.out.Close(); return p.Conn.Close() }
func (piped) SetLinger(int) error           { return nil }

func pair() (near, far piped) {
	near.Conn, far.out = net.Pipe()
	far.Conn, near.out = net.Pipe()
	return near, far
}

func TestAHalfClosedConnectionLastsWhileItIsUsed(t *testing.T) {
	for limit, ends := range map[time.Duration]bool{0: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			client, a := pair()
			b, server := pair()
			ended := make(chan struct{})
			go func() { Pipe(t.Context(), a, b, limit); close(ended) }()
			synctest.Sleep(time.Hour) // silence is fine while both directions are open
			_ = client.CloseWrite()
			for range 5 {
				synctest.Sleep(50 * time.Second)
				if _, err := io.WriteString(server, "x"); err != nil {
					t.Fatal(err)
				}
				if _, err := client.Read(make([]byte, 1)); err != nil {
					t.Fatal(err)
				}
			}
			select {
			case <-ended:
				if !ends {
					t.Error("a connection without a limit has ended")
				}
			case <-time.After(2*time.Minute + time.Second):
				if ends {
					t.Error("a silent connection stays")
				}
			}
		})
	}
}
