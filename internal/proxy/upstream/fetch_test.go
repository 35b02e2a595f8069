package upstream

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/netnstest"
)

func TestPostIsGuardedAndBounded(t *testing.T) {
	ns := netnstest.NewNamespace(t, "proxy") // it has no link, and the server answers at all its addresses
	for _, a := range []string{"192.0.2.1/32", "169.254.0.9/32"} {
		netnstest.Run(t, ns, "ip", "addr", "add", a, "dev", "lo")
	}
	l, err := ns.Listen(t.Context(), "tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	var served atomic.Int32
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		served.Add(1)
		switch body, _ := io.ReadAll(r.Body); r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/", http.StatusTemporaryRedirect)
		case "/large":
			w.Write(make([]byte, 101))
		case "/silent":
			giveUp()
			<-r.Context().Done()
		default:
			fmt.Fprintf(w, "%s %s%s %s %s", r.Method, r.Host, r.RequestURI, r.Header.Get("Content-Type"), body)
		}
	})}
	go server.Serve(l)
	defer server.Close()
	plan := route.New(model.EmptySnapshot())
	names := Resolver{Plan: func() *route.Plan { return plan }, ClusterDomain: "cluster.local",
		Dialer: &Dialer{Dial: ns.DialContext, BaseContext: t.Context(), ConnectTimeout: time.Minute, IOTimeout: time.Minute,
			Lookup: func(_ context.Context, host string) ([]netip.Addr, error) {
				if strings.HasPrefix(host, "local.") {
					return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
				}
				return []netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil
			}}}
	names.Dialer.Resolver = &names
	for _, c := range []struct {
		url, want string
		requests  int32
	}{
		{"http://ca.example", "POST ca.example/ a/b text", 1},
		{"http://192.0.2.1/a?b", "POST 192.0.2.1/a?b a/b text", 1},
		{"http://ca.example/moved", "status 307", 1},
		{"http://ca.example/large", "more than 100 bytes", 1},
		{"http://127.0.0.1/", errNoAddress.Error(), 0},
		{"http://169.254.0.9/", errNoAddress.Error(), 0},
		{"http://local.example/", errNoAddress.Error(), 0},
		{"ldap://ca.example/", "unsupported protocol", 0},
		{"http://ca.example/silent", "canceled", 1},
	} {
		body, err := names.Post(ctx, c.url, "a/b", []byte("text"), 100)
		got, requests := fmt.Sprint(string(body), err), served.Swap(0)
		if !strings.Contains(got, c.want) || requests != c.requests {
			t.Errorf("%s: %q after %d requests, want %q after %d", c.url, got, requests, c.want, c.requests)
		}
	}
}
