//go:build linux

package netnstest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/poll"
)

// ShortTimeout is how long a test waits to confirm that something does not happen.
const ShortTimeout = 2 * time.Second

// EchoServer answers every connection or datagram with its name and the peer's address, as in "name 10.0.0.1:4711".
type EchoServer struct {
	Name string
	Addr netip.AddrPort
}

// ServeTCP starts a TCP server in a namespace. It stops when the test ends. Port 0 chooses a free port.
func ServeTCP(t testing.TB, ns netns.NS, name, address string) EchoServer {
	t.Helper()
	l, err := ns.Listen(context.Background(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			conns.Go(func() {
				defer c.Close()
				fmt.Fprintf(c, "%s %s", name, c.RemoteAddr())
			})
		}
	})

	t.Cleanup(func() { l.Close(); conns.Wait() })
	return EchoServer{name, netip.MustParseAddrPort(l.Addr().String())}
}

// ServeUDP is like ServeTCP, but for UDP.
func ServeUDP(t testing.TB, ns netns.NS, name, address string) EchoServer {
	t.Helper()
	c, err := ns.ListenPacket(context.Background(), "udp", address)
	if err != nil {
		t.Fatal(err)
	}

	var reader sync.WaitGroup
	reader.Go(func() {
		buf := make([]byte, 2048)
		for {
			_, peer, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			c.WriteTo(fmt.Appendf(nil, "%s %s", name, peer), peer)
		}
	})

	t.Cleanup(func() { c.Close(); reader.Wait() })
	return EchoServer{name, netip.MustParseAddrPort(c.LocalAddr().String())}
}

// EchoReply is the response of an EchoServer.
type EchoReply struct {
	Name string     // the server that responded
	Peer netip.Addr // the client's address, as the server saw it
}

// Echo connects from a namespace to an EchoServer, and returns its reply. network is "tcp" or "udp". It fails if the
// connection is refused, or if no reply comes within poll.Timeout.
func Echo(ns netns.NS, network, address string) (EchoReply, error) {
	return echoWithTimeout(ns, network, address, poll.Timeout)
}

// EchoWithShortTimeout is like Echo, but waits only for ShortTimeout. It is for tests that expect no reply, or that
// retry.
func EchoWithShortTimeout(ns netns.NS, network, address string) (EchoReply, error) {
	return echoWithTimeout(ns, network, address, ShortTimeout)
}

func echoWithTimeout(ns netns.NS, network, address string, timeout time.Duration) (EchoReply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	var dialer net.Dialer
	if network == "udp" {
		dialer.LocalAddr = &net.UDPAddr{Port: nextUDPSourcePort()} // a fresh port starts a new conntrack flow
	}

	var c net.Conn
	err := ns.Do(func() (err error) {
		c, err = dialer.DialContext(ctx, network, address)
		return err
	})
	if err != nil {
		return EchoReply{}, err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(timeout))
	if network == "udp" {
		if _, err := c.Write([]byte("who?")); err != nil {
			return EchoReply{}, err
		}
	}
	return readEchoReply(c)
}

var udpPortCounter atomic.Uint32

// nextUDPSourcePort cycles through the ports above the kernel's ephemeral range. A port chosen by the kernel may have
// been used before, and the datagram would then follow the old conntrack entry.
func nextUDPSourcePort() int {
	const first = 61000
	return first + int(udpPortCounter.Add(1)%(1<<16-first))
}

func readEchoReply(c net.Conn) (EchoReply, error) {
	buf := make([]byte, 2048)
	n, err := c.Read(buf)
	if err != nil && (err != io.EOF || n == 0) {
		return EchoReply{}, err
	}

	var a EchoReply
	var peer string
	if _, err := fmt.Sscan(string(buf[:n]), &a.Name, &peer); err != nil {
		return EchoReply{}, fmt.Errorf("answer %q: %w", buf[:n], err)
	}

	at, err := netip.ParseAddrPort(peer)
	a.Peer = at.Addr()
	return a, err
}

// MustEcho is like Echo, but fails the test if there is no reply.
func MustEcho(t testing.TB, ns netns.NS, network, address string) EchoReply {
	t.Helper()
	a, err := Echo(ns, network, address)
	if err != nil {
		t.Fatalf("from %s: no answer of %s %s: %v", ns, network, address, err)
	}
	return a
}
