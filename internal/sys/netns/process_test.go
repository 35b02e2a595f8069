//go:build linux

package netns

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"minato/test/kit/testenv"
)

func TestNoThreadStaysInANewNamespace(t *testing.T) {
	testenv.RequirePrivileges(t)
	var made string
	if err := DoInNewNamespace(func() (err error) {
		made, err = os.Readlink("/proc/thread-self/ns/net")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	threads, _ := filepath.Glob("/proc/self/task/*/ns/net")
	for _, thread := range append(threads, "/proc/self/ns/net") {
		if ns, _ := os.Readlink(thread); ns == made {
			t.Errorf("%s is in the new namespace", thread)
		}
	}
}

// go.mod turns Multipath TCP off, and says why.
func TestListenersSpeakPlainTCP(t *testing.T) {
	l, err := NS{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	socket, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	if got, err := unix.GetsockoptInt(int(socket.Fd()), unix.SOL_SOCKET, unix.SO_PROTOCOL); got != unix.IPPROTO_TCP {
		t.Errorf("protocol %d, %v; want %d", got, err, unix.IPPROTO_TCP)
	}
}
