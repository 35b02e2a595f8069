//go:build linux

package netnstest

import (
	"fmt"
	"net/netip"
	"os"
	"testing"
)

func TestHostReachesTheInternetAndIsSeenWithItsOutsideAddress(t *testing.T) {
	w := New(t)
	for _, network := range []string{"tcp", "udp"} {
		serve := map[string]func() EchoServer{
			"tcp": func() EchoServer { return ServeTCP(t, w.Internet, "far", RemoteAddr+":0") },
			"udp": func() EchoServer { return ServeUDP(t, w.Internet, "far", RemoteAddr+":0") },
		}[network]
		got := MustEcho(t, w.Host, network, serve().Addr.String())
		if want := (EchoReply{"far", netip.MustParseAddr(HostAddr)}); got != want {
			t.Errorf("%s: got %v, want %v", network, got, want)
		}
	}
}

func TestAskReportsARefusal(t *testing.T) {
	w := New(t)
	if a, err := Echo(w.Host, "tcp", InternetAddr+":9"); err == nil {
		t.Errorf("a port without a server answered %v", a)
	}
}

func TestEachQuestionOverUDPIsANewFlow(t *testing.T) {
	ns := NewNamespace(t, "x")
	server, err := ns.ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	go func() { // its name is the client's address and port
		for buf := make([]byte, 64); ; {
			_, peer, err := server.ReadFrom(buf)
			if err != nil {
				return
			}
			server.WriteTo(fmt.Appendf(nil, "%s %s", peer, peer), peer)
		}
	}()
	seen := map[string]bool{}
	for range 1000 { // the kernel would repeat about 18 ports
		from := MustEcho(t, ns, "udp", server.LocalAddr().String()).Name
		if seen[from] {
			t.Fatalf("two questions came from %s", from)
		}
		seen[from] = true
	}
}

func TestNamespacesEndWithTheTest(t *testing.T) {
	var path string
	t.Run("inner", func(t *testing.T) { path = NewNamespace(t, "x").Path() })
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("%s is still there: %v", path, err)
	}
}
