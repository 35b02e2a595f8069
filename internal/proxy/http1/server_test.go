package http1

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/proxy/message"
)

// TestWhenConnectionsEnd has clients that send a text after each second, and then stay silent.
func TestWhenConnectionsEnd(t *testing.T) {
	const (
		plain = get + "\r\n"
		slow  = get + "Slow: 1\r\n\r\n" // takes 30 s

		shutdownAt, linger, first = 1500 * time.Millisecond, 5 * time.Second, 10 * time.Second
	)
	for name, c := range map[string]struct {
		shutdown bool
		texts    []string
		want     string // the statuses, and "close" if the last response announces the end
		end      time.Duration
	}{
		"fresh":                    {false, nil, "", wait},
		"idle":                     {false, []string{plain}, "200", 2 * wait},
		"idle after an empty line": {false, []string{plain + "\r\n"}, "200", 2 * wait},
		"idle twice":               {false, []string{plain, "", "", plain}, "200 200", 2*wait + 3*time.Second},
		"a slow head":              {false, []string{"G", "E", "T"}, "", wait},
		"an unread body is late":   {false, []string{post + "Content-Length: 1\r\n\r\n"}, "200", wait},
		"shutdown, fresh":          {true, nil, "", shutdownAt + first},
		"shutdown, idle":           {true, []string{plain}, "200", shutdownAt + linger},
		"shutdown, active":         {true, []string{slow}, "200 close", 30 * time.Second},
		"shutdown, then one more":  {true, []string{plain, "", plain}, "200 200 close", 2 * time.Second},
		"shutdown, a late first":   {true, append(make([]string, 9), slow), "200 close", 39 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer synctest.Sleep(wait) // lets the client and Shutdown end
				s := newServer(t, func(r *message.Request, w message.Responder) {
					if r.Header.Get("Slow") != "" {
						time.Sleep(30 * time.Second)
					}
					w.Respond(&message.Response{Status: http.StatusOK})
				})
				client, socket := net.Pipe()
				go s.Serve(t.Context(), socket, &message.Conn{}, func() {})
				go func() {
					for _, text := range c.texts {
						if text != "" {
							io.WriteString(client, text)
						}
						time.Sleep(time.Second)
					}
				}()
				if c.shutdown {
					time.AfterFunc(shutdownAt, func() { s.Shutdown(t.Context(), linger, first) })
				}
				begin := time.Now()
				answers, _ := io.ReadAll(client)
				got := strings.Join(statuses(string(answers)), " ")
				if strings.HasSuffix(string(answers), "Connection: close\r\n\r\n") {
					got += " close"
				}
				if got != c.want || time.Since(begin) != c.end {
					t.Errorf("%q and the end after %v, want %q and %v", got, time.Since(begin), c.want, c.end)
				}
			})
		})
	}
}

func TestTheBodyIsAskedForWhenTheHandlerReadsIt(t *testing.T) {
	client := &script{text: withLength(post+"Expect: 100-continue\r\n", 1)}
	var before, after string
	newServer(t, func(r *message.Request, _ message.Responder) {
		before = client.written.String()
		io.ReadAll(r.Body.Stream)
		after = client.written.String()
	}).Serve(t.Context(), client, &message.Conn{}, func() {})
	if before != "" || after != "HTTP/1.1 100 Continue\r\n\r\n" {
		t.Errorf("%q before the read, %q after it", before, after)
	}
}

func TestTheRefusalOfAHEADRequestHasNoBody(t *testing.T) {
	client := &script{text: "HEAD / HTTP/1.1\r\n\r\n"}
	newServer(t, nil).Serve(t.Context(), client, &message.Conn{}, func() {})
	if got := client.written.String(); !strings.HasPrefix(got, "HTTP/1.1 400 ") || !strings.HasSuffix(got, "\r\n\r\n") {
		t.Errorf("%q", got)
	}
}
