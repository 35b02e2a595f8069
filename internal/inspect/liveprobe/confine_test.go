package liveprobe

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"minato/internal/inspect/explain"
)

// Dial only records the addresses of this test, and leads those with a server to the loopback.
func TestAfterARedirectTheProbeStaysInTheCluster(t *testing.T) {
	const hosts = "10.96.0.7 web\n10.96.0.8 other\n10.96.0.9 manual\n203.0.113.10 moved.test unknown.test\n" +
		"10.96.0.8 ruled.test\n127.0.0.9 local.test"
	for location, followed := range map[string]bool{
		"http://web/end":        true, // the first address, although its backends are outside
		"http://other/end":      true,
		"http://ruled.test/end": true,
		"http://web:81/end":     false,
		"http://manual/end":     false, // its endpoints are outside
		"http://moved.test/":    false, // an Ingress has the host, and the client resolves it to the outside
		"http://local.test/":    false,
		"http://203.0.113.10/":  false,
		"http://unknown.test/":  false,
	} {
		s := server(t, nil, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/" {
				redirect(location)(w, r)
			}
		})
		ways := map[string]string{"tcp 10.96.0.7:80": s}
		if followed {
			ways["tcp 10.96.0.8:80"] = s
		}
		d, lock := redirected(ways, &ResolverFiles{Hosts: hosts}), sync.Mutex{}
		dial := d.Dial
		d.Dial = func(ctx context.Context, network, to string) (net.Conn, error) {
			lock.Lock()
			defer lock.Unlock()
			if ways[network+" "+to] == "" {
				t.Errorf("%s: the probe connects to %s", location, to)
			}
			return dial(ctx, network, to)
		}
		calculate := func(to string) (explain.Result, error) {
			if strings.Contains(to, "unknown") {
				t.Errorf("%s is looked up", to)
			}
			r := delivered()
			if a, err := netip.ParseAddrPort(to); err == nil {
				r.Addr, r.Target.IsInCluster = a, func() bool { return a.Addr().IsLoopback() || to == "10.96.0.8:80" }
				return r, nil
			}
			u, err := url.Parse(to)
			host := u.Hostname()
			r.Addr, r.Target = netip.AddrPort{}, explain.ClientTarget{Name: host, Port: cmp.Or(u.Port(), "80"), URL: u,
				IsInCluster: func() bool { return !slices.Contains([]string{"web", "manual", "203.0.113.10"}, host) },
				IsKnownHost: func(host string) bool { return host != "unknown.test" }}
			return r, err
		}
		r, _ := calculate("http://web/")
		err := Probe(t.Context(), &r, d, calculate)
		open := strings.Contains(strings.Join(r.NotChecked.Texts(), " "), errOutsideCluster.Error())
		if err != nil || r.Fails() || strings.Contains(r.Reason, "status 200") != followed || open == followed {
			t.Errorf("%s: %s; %v, %v", location, r.Headline(), r.NotChecked, err)
		}
	}
}
