package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// bindingLogins is a backend that remembers a login for its connection, and answers with the user. open counts the
// connections that have one.
func bindingLogins(t *testing.T, open *atomic.Int32) string {
	return streams(t, func(c net.Conn) {
		status, user := 401, "nobody"
		for in := bufio.NewReader(c); ; {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			if _, name, logsIn := strings.Cut(r.Header.Get("Authorization"), " "); logsIn {
				status, user = 200, name
				open.Add(1)
				defer open.Add(-1)
			}
			fmt.Fprintf(c, "HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s", status, len(user), user)
		}
	})
}

// whoAmI asks a.test with pairs of names and values as its header.
func whoAmI(t *testing.T, c *http.Client, header ...string) string {
	t.Helper()
	r, _ := http.NewRequest(http.MethodGet, "https://a.test/", nil)
	for ; len(header) > 0; header = header[2:] {
		r.Header.Set(header[0], header[1])
	}
	res, err := c.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(res.Body)
	return fmt.Sprintf("%d %s", res.StatusCode, body)
}

// connectWith returns a client that uses one connection of a protocol, and the function that ends it.
func (w *world) connectWith(t *testing.T, protocol string) (c *http.Client, end func()) {
	if protocol == "HTTP/3" {
		conn := mustDialQUIC(t, w.secure)
		return overQUIC(conn), func() { conn.CloseWithError(0, "") }
	}
	poll.Until(t, "listening", w.Listening)
	c = w.client(protocol == "HTTP/2", nil)
	return c, c.CloseIdleConnections
}

func TestALoginOfAConnectionServesOnlyItsClient(t *testing.T) {
	var open atomic.Int32
	s := startSite(t, nil)
	s.apply(classSite(t, nobody(t), withHTTP3))
	s.edit(func(e *model.Editor) {
		e.SetService(newService("web", bindingLogins(t, &open), bindingLogins(t, &open)))
	})
	for protocol, scheme := range map[string]string{"HTTP/1.1": "NTLM", "HTTP/2": "Negotiate", "HTTP/3": "ntlm"} {
		ann, leave := s.connectWith(t, protocol)
		stranger, _ := s.connectWith(t, protocol)
		begins(t, protocol+", before", whoAmI(t, ann), "401")
		begins(t, protocol+", the login", whoAmI(t, ann, "Authorization", scheme+" ann"), "200 ann")
		for range 10 {
			begins(t, protocol+", another client", whoAmI(t, stranger), "401")
			begins(t, protocol+", the same client", whoAmI(t, ann), "200 ann")
		}
		if t.Failed() {
			return
		}
		poll.Until(t, "the end of the login", func() bool { leave(); return open.Load() == 0 })
	}
}

func TestALoginThroughAProxyServesOnlyTheClientThatItNames(t *testing.T) {
	for header, parameters := range map[string]string{"X-Forwarded-For": "",
		"CF-Connecting-IP": "enable-real-ip: 'true', forwarded-for-header: CF-Connecting-IP, proxy-real-ip-cidr: 127.0.0.0/8",
	} {
		t.Run(header, func(t *testing.T) {
			s := startSite(t, nil)
			s.apply(classSite(t, bindingLogins(t, new(atomic.Int32)), parameters))
			front, _ := s.connectWith(t, "HTTP/1.1")
			whoAmI(t, front, header, "192.0.2.1", "Authorization", "NTLM ann")
			whoAmI(t, front, header, "192.0.2.2", "Authorization", "NTLM bob")
			for client, want := range map[string]string{"192.0.2.1": "200 ann", "192.0.2.2": "200 bob", "192.0.2.3": "401",
				"": "401"} {
				begins(t, client, whoAmI(t, front, header, client), want)
			}
		})
	}
}

func TestALoginAtTheServerOfAuthURLLetsNobodyElseIn(t *testing.T) {
	w := start(t, nil)
	w.change(w.serve("a.test", saying(t, "app")), func(i *model.Ingress) {
		*i.EditPolicy() = annotated(t, map[string]string{"auth-url": "http://auth.default.svc/"})
	})
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", bindingLogins(t, new(atomic.Int32)))) })
	begins(t, "the login", whoAmI(t, w.client(false, nil), "Authorization", "Negotiate ann"), "200 app")
	begins(t, "another client", whoAmI(t, w.client(false, nil)), "401")
}
