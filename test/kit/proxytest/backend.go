package proxytest

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
)

// HelloResponse is a complete HTTP/1.1 response with the body "hello".
const HelloResponse = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"

// StartScriptedBackend starts an HTTP/1.1 backend and returns its address. The nth connection follows the nth script,
// which lists the raw responses to its requests.
func StartScriptedBackend(t *testing.T, scripts ...[]string) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	go func() {
		for _, responses := range scripts {
			c, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { c.Close() })
			go serveScript(c, responses)
		}
	}()
	return l.Addr().String()
}

// serveScript sends one response for each request. It then reads one more request, and closes without responding.
func serveScript(c net.Conn, responses []string) {
	defer c.Close()
	r := bufio.NewReader(c)
	for _, response := range append(responses, "") {
		request, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, request.Body)
		_, _ = io.WriteString(c, response)
	}
}
