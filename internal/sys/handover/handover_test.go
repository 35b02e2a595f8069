//go:build linux

package handover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// predecessor serves a Set in the background. The channel receives the result of Serve.
func predecessor(t *testing.T, s *Set, path string, release func()) <-chan bool {
	t.Helper()
	ended := make(chan bool, 1)
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	t.Cleanup(func() { cancel(); serving.Wait() })
	serving.Go(func() {
		handed, err := s.AwaitSuccessor(ctx, path, release, func() {})
		if err != nil {
			t.Log(err)
		}
		ended <- handed
	})
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if _, err := os.Stat(path); err == nil {
			return ended
		}
		if time.Now().After(deadline) {
			t.Fatal("nobody serves")
		}
	}
}

func tcp(t *testing.T, s *Set, name string) net.Listener {
	t.Helper()
	l, err := s.Listener(name, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func notOpened(t *testing.T) func() (net.Listener, error) {
	return func() (net.Listener, error) { t.Error("opened anew"); return nil, errors.New("opened anew") }
}

func TestAConnectionThatWaitsIsServedByTheSuccessor(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	l := tcp(t, old, "a")
	ended := predecessor(t, old, path, func() { l.Close() })
	client, err := net.Dial("tcp", l.Addr().String()) // not accepted by anyone yet
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	got, err := next.Listener("a", notOpened(t))
	if err != nil {
		t.Fatal(err)
	}
	defer got.Close()
	if !old.HasSuccessor() || next.HasSuccessor() {
		t.Errorf("handed over: %t by the predecessor, %t by the successor", old.HasSuccessor(), next.HasSuccessor())
	}
	conn, err := got.Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn.Write([]byte("hello"))
	conn.Close()
	if text, err := io.ReadAll(client); string(text) != "hello" {
		t.Errorf("the client reads %q, %v", text, err)
	}
	select {
	case <-ended:
		t.Error("the predecessor ends before the successor is ready")
	default:
	}
	if err := next.NotifyReady(); err != nil {
		t.Error(err)
	}
	if !<-ended {
		t.Error("the predecessor does not know that it was replaced")
	}
}

func TestPacketsThatWaitAreReadByTheSuccessor(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	pc, err := old.PacketConn("a", func() (net.PacketConn, error) { return net.ListenPacket("udp", "127.0.0.1:0") })
	if err != nil {
		t.Fatal(err)
	}
	predecessor(t, old, path, func() { pc.Close() })
	client, err := net.Dial("udp", pc.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	client.Write([]byte("one"))
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.NotifyReady()
	client.Write([]byte("two")) // while no process reads
	got, err := next.PacketConn("a", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer got.Close()
	for _, want := range []string{"one", "two"} {
		buf := make([]byte, 16)
		n, _, err := got.ReadFrom(buf)
		if err != nil || string(buf[:n]) != want {
			t.Errorf("read %q, %v, want %q", buf[:n], err, want)
		}
	}
}

func TestWhatIsNotAskedForIsClosed(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	l := tcp(t, old, "a")
	predecessor(t, old, path, func() { l.Close() })
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if err := next.NotifyReady(); err != nil {
		t.Fatal(err)
	}
	if c, err := net.Dial("tcp", l.Addr().String()); err == nil {
		c.Close()
		t.Error("the port is still open")
	}
}

func TestAClosedSocketIsNotHandedOver(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	tcp(t, old, "a").Close()
	predecessor(t, old, path, func() {})
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.NotifyReady()
	opened := false
	l, err := next.Listener("a", func() (net.Listener, error) { opened = true; return net.Listen("tcp", "127.0.0.1:0") })
	if err != nil || !opened {
		t.Fatalf("opened: %t, %v", opened, err)
	}
	l.Close()
}

func TestThePathOfAUnixSocketStaysUntilItsLastOwnerCloses(t *testing.T) {
	dir := t.TempDir()
	path, at, old := filepath.Join(dir, "s"), filepath.Join(dir, "u"), New()
	l, err := old.Listener("u", func() (net.Listener, error) { return net.Listen("unix", at) })
	if err != nil {
		t.Fatal(err)
	}
	predecessor(t, old, path, func() { l.Close() })
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.NotifyReady()
	got, err := next.Listener("u", notOpened(t))
	if err != nil {
		t.Fatal(err)
	}
	if c, err := net.Dial("unix", at); err != nil {
		t.Error(err)
	} else {
		c.Close()
	}
	got.Close()
	if _, err := os.Stat(at); err == nil {
		t.Error("the path is left")
	}
}

// A successor may die at any moment. Before msgSocketsReceived, this must not affect the predecessor.
func TestASuccessorThatGoesAwayBeforeItHasEverythingChangesNothing(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	l := tcp(t, old, "a")
	predecessor(t, old, path, func() { l.Close() })
	for _, said := range []string{"", "nonsense", msgRequestSockets} {
		c, err := net.Dial("unixpacket", path)
		if err != nil {
			t.Fatal(err)
		}
		c.Write([]byte(said))
		c.Close()
	}
	if old.HasSuccessor() {
		t.Error("handed over")
	}
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.NotifyReady()
	got, err := next.Listener("a", notOpened(t))
	if err != nil {
		t.Fatal(err)
	}
	got.Close()
}

func TestASuccessorThatDiesLaterEndsThePredecessor(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	ended := predecessor(t, old, path, func() {})
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	next.Close()
	if !<-ended {
		t.Error("the predecessor goes on without its lock")
	}
}

// The messages of the predecessor are those that it still sends. It may also die with a message that it has not read.
func TestAPredecessorThatDiesMeanwhileIsNone(t *testing.T) {
	for name, says := range map[string][]string{"at once": nil, "after its sockets": {msgAllSocketsSent}} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "s")
			l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			for _, unread := range []bool{false, true} {
				go func() {
					c, err := l.AcceptUnix()
					if err != nil {
						return
					}
					for _, text := range says {
						expectMessage(c, msgRequestSockets)
						writeMessage(c, text)
					}
					if !unread {
						readMessage(c)
					}
					c.Close()
				}()
				if _, err := Inherit(t.Context(), path); !errors.Is(err, ErrNoPredecessor) {
					t.Errorf("unread message: %t: %v", unread, err)
				}
			}
		})
	}
}

func TestATakeoverThatIsInterruptedReturnsWhenThePredecessorHasLetGo(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	ctx, cancel := context.WithCancel(t.Context())
	released := make(chan struct{})
	predecessor(t, old, path, func() {
		cancel()
		time.Sleep(10 * time.Millisecond) // Take must not return before this ends
		close(released)
	})
	next, err := Inherit(ctx, path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	select {
	case <-released:
	default:
		t.Error("the predecessor still has lock and state")
	}
}

func TestHundredsOfSockets(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	var names []string
	for i := range 600 { // one message carries at most 253 descriptors
		names = append(names, "s"+string(rune('0'+i)))
		tcp(t, old, names[i])
	}
	predecessor(t, old, path, func() {})
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.NotifyReady()
	for _, name := range names {
		l, err := next.Listener(name, notOpened(t))
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}

func TestNobodyToTakeOverFrom(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	if _, err := Inherit(t.Context(), path); !errors.Is(err, ErrNoPredecessor) {
		t.Error(err)
	}
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close() // as after a kill
	if _, err := Inherit(t.Context(), path); !errors.Is(err, ErrNoPredecessor) {
		t.Error(err)
	}
}

func TestANilSetOpens(t *testing.T) {
	var s *Set
	l, err := s.Listener("a", func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	if s.HasSuccessor() || s.NotifyReady() != nil {
		t.Error("a nil Set has a predecessor or a successor")
	}
}

func TestTheSuccessorGetsASocketThatIsOpenedWhileItStarts(t *testing.T) {
	path, old := filepath.Join(t.TempDir(), "s"), New()
	ended := predecessor(t, old, path, func() {})
	next, err := Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	want := tcp(t, old, "late").Addr().String()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		l := tcp(t, next, "late")
		if l.Addr().String() == want {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the successor does not get the socket")
		}
	}
	if err := next.NotifyReady(); err != nil {
		t.Fatal(err)
	}
	<-ended
}

func TestOnlyClosedSocketsAreForgotten(t *testing.T) {
	s := New()
	for i := range 100 {
		l, err := s.Listener(fmt.Sprint(i), func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") })
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if i%10 != 9 {
			l.Close()
		}
	}
	if len(s.openSockets) != 10 {
		t.Errorf("%d sockets are kept, want the 10 open ones", len(s.openSockets))
	}
}
