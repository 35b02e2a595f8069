//go:build linux

package kubelet

import (
	"net"
	"testing"

	"minato/test/kit/netnstest"
)

func TestConnectionsThatNobodyHasAcceptedAreSeen(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		ns := netnstest.NewNamespace(t, "pod")
		pending := func(want bool) {
			t.Helper()
			err := ns.Do(func() error {
				got, err := hasUnacceptedConns("/proc/thread-self")
				if got != want {
					t.Errorf("%s: connections that wait: %t, want %t", address, got, want)
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		l, err := ns.Listen(t.Context(), "tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		pending(false)
		client, err := ns.DialContext(t.Context(), "tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		pending(true)
		var server net.Conn
		if server, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		pending(false)
	}
}
