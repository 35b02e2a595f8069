package proxytest

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
)

// HelloResponse is a whole response.
const HelloResponse = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"

// StartScriptedBackend is a backend whose connections answer their requests one after the other with the texts given,
// and then end. Each connection begins with the next script.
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
			go func() {
				defer c.Close()
				r := bufio.NewReader(c)
				for _, response := range append(responses, "") { // the last request is read, and not answered
					request, err := http.ReadRequest(r)
					if err != nil {
						return
					}
					_, _ = io.Copy(io.Discard, request.Body)
					_, _ = io.WriteString(c, response)
				}
			}()
		}
	}()
	return l.Addr().String()
}
