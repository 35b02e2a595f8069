package wire

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"testing"
	"time"
)

// The larger request does not fit into the socket at once.
func TestAskSendsTheWholeRequestBeforeTheRead(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ours, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer ours.Close()
	backend, acceptErr := l.Accept()
	b, err := NewBackendConn(ours, time.Minute, time.Minute)
	if err != nil || acceptErr != nil {
		t.Fatal(err, acceptErr)
	}
	defer backend.Close()
	for _, size := range []int{1, 32 << 20, 1} {
		request, got := bytes.Repeat([]byte("0123456789"), size/10+1)[:size], make([]byte, size)
		go func() {
			io.ReadFull(backend, got)
			fmt.Fprint(backend, bytes.Equal(got, request))
		}()
		b.WriteOnNextRead(request)
		answer := make([]byte, 8)
		if n, err := b.Read(answer); string(answer[:n]) != "true" {
			t.Errorf("%d bytes: %q, %v", size, answer[:n], err)
		}
	}
}
