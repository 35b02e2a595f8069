package wire

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Tests wait for a short time to pass, and never for a long one.
const (
	short = 20 * time.Millisecond
	long  = time.Minute
)

// pair returns the two ends of a TCP connection. Their buffers are small, so that writes have to wait.
func pair(t *testing.T) (ours, theirs *net.TCPConn) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if ours, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ours.Close() })
	if theirs, err = l.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { theirs.Close() })
	if err := errors.Join(ours.SetWriteBuffer(64<<10), theirs.SetReadBuffer(64<<10),
		theirs.SetDeadline(time.Now().Add(long))); err != nil {
		t.Fatal(err)
	}
	return ours, theirs
}

func backendPair(t *testing.T, read, write time.Duration) (*BackendConn, *net.TCPConn) {
	ours, theirs := pair(t)
	b, err := NewBackendConn(ours, read, write)
	if err != nil {
		t.Fatal(err)
	}
	return b, theirs
}

var large = make([]byte, 4<<20)

func TestAWriteFailsIfTheOtherSideTakesNothing(t *testing.T) {
	c, _ := backendPair(t, long, short)
	if n, err := c.Write(large); !IsTimeout(err) || n == 0 || n == len(large) {
		t.Errorf("%d bytes, %v", n, err)
	}
}

func TestADeadlineCountsInPlaceOfTheStall(t *testing.T) {
	c, _ := backendPair(t, long, time.Nanosecond)
	deadline := time.Now().Add(5 * short)
	c.SetWriteDeadline(deadline)
	if _, err := c.Write(large); !IsTimeout(err) || time.Now().Before(deadline) {
		t.Errorf("%v, %v before the deadline", err, time.Until(deadline))
	}
}

// deadlines records the deadlines for writes.
type deadlines struct {
	*net.TCPConn
	set []time.Time
}

func (d *deadlines) SetWriteDeadline(t time.Time) error {
	d.set = append(d.set, t)
	return d.TCPConn.SetWriteDeadline(t)
}

func TestProgressRenewsTheDeadlineOfAWrite(t *testing.T) {
	ours, theirs := pair(t)
	d := &deadlines{TCPConn: ours}
	c, err := New(d, long)
	if err != nil {
		t.Fatal(err)
	}
	go func() { // slowly, so that the write has to wait again and again
		for err := error(nil); err == nil; time.Sleep(time.Millisecond) {
			_, err = io.CopyN(io.Discard, theirs, 64<<10)
		}
	}()
	if n, err := c.Write(large); n != len(large) || err != nil {
		t.Fatalf("%d bytes, %v", n, err)
	}
	if n := len(d.set); n < 3 || !d.set[n-2].After(d.set[0]) || !d.set[n-1].IsZero() {
		t.Errorf("deadlines %v; want later and later ones, and none at the end", d.set)
	}
}

func TestAReadFailsAfterSilence(t *testing.T) {
	b, _ := backendPair(t, short, long)
	begin := time.Now()
	if _, err := b.Read(make([]byte, 1)); !IsTimeout(err) || time.Since(begin) < short {
		t.Errorf("%v after %v", err, time.Since(begin))
	}
}

func TestSilenceCountsFromTheEndOfAPause(t *testing.T) {
	b, _ := backendPair(t, short, long)
	b.PauseReadTimeout()
	begin := time.Now()
	time.AfterFunc(5*short, b.ResumeReadTimeout)
	if _, err := b.Read(make([]byte, 1)); !IsTimeout(err) || time.Since(begin) < 6*short {
		t.Errorf("%v after %v", err, time.Since(begin))
	}
}

func TestTheEndOfARequestClosesItsConnectionUntilRelease(t *testing.T) {
	for _, released := range []bool{false, true} {
		b, theirs := backendPair(t, long, long)
		ctx, cancel := context.WithCancel(t.Context())
		if b.WatchContext(ctx); released {
			b.UnwatchContext()
			time.AfterFunc(2*LongWaitThreshold, func() { theirs.Write([]byte("x")) })
		}
		cancel()
		_, err := b.Read(make([]byte, 1))
		if open := b.UnwatchContext(); open != released || (err == nil) != released || IsTimeout(err) {
			t.Errorf("released: %v, open: %v, %v", released, open, err)
		}
	}
}

func TestSilent(t *testing.T) {
	for name, act := range map[string]func(*net.TCPConn){
		"bytes": func(c *net.TCPConn) { c.Write([]byte("xy")) },
		"end":   func(c *net.TCPConn) { c.Close() },
		"reset": func(c *net.TCPConn) { c.SetLinger(0); c.Close() },
	} {
		b, theirs := backendPair(t, long, long)
		scratch := make([]byte, 1)
		if !b.IsReusable(b, scratch) {
			t.Errorf("%s: not silent before", name)
		}
		act(theirs)
		b.Read(scratch)                      // waits until it has arrived
		b.SetReadDeadline(ExpiredDeadline()) // as that of the last response is, after a while
		if b.IsReusable(b, scratch) {
			t.Errorf("%s: silent", name)
		}
	}
}

func TestALargeResponseIsAcknowledgedWithoutDelay(t *testing.T) {
	b, theirs := backendPair(t, long, long)
	for _, size := range []int{1 << 10, 32 << 10, 1 << 10, 32 << 10} {
		var quick int
		b.Write([]byte("request"))
		b.raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0) })
		theirs.Write(large[:size])
		if _, err := io.ReadFull(b, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		b.raw.Control(func(fd uintptr) { quick, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK) })
		if size > largeReadSize && quick != 1 {
			t.Errorf("after %d bytes, ACKs are still delayed", size)
		}
	}
}
