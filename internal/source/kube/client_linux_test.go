package kube

import (
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
)

func TestAConnectionToADeadServerEndsAlsoAfterARequest(t *testing.T) {
	t.Parallel()
	node, control := netnstest.NewNamespace(t, "node"), netnstest.NewNamespace(t, "control")
	netnstest.AddVethPair(t, node, "eth0", "192.0.2.1/24", control, "eth0", "192.0.2.2/24")
	l, err := control.Listen(t.Context(), "tcp", "192.0.2.2:6443")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var conn net.Conn
	if err := node.Do(func() (err error) {
		conn, err = new(APIServers).dialFirstReachable(t.Context(), "tcp", []string{l.Addr().String()})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	netnstest.Run(t, control, "ip", "address", "flush", "dev", "eth0")
	if _, err := conn.Write([]byte("request")); err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(2 * time.Minute)) // by default, the kernel tries for 15 minutes
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ETIMEDOUT) && !errors.Is(err, unix.EHOSTUNREACH) {
		t.Error(err)
	}
}
