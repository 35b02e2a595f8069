//go:build linux

package compare

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// The sizes of the backend's pages, which are also their names.
const (
	smallPage = 1 << 10
	largePage = 100 << 10
)

// forwardedHeaders are the headers that ingress-nginx and minato add to every request.
var forwardedHeaders = []string{"X-Request-ID", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port",
	"X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme"}

// site is a world with a backend, and with proxies that are ready and idle.
type site struct {
	*world
	host    string // that clients ask for
	pages   string // their folder
	proxies []runningProxy
}

type runningProxy struct {
	httpProxy
	*running
}

// newEmptySite has no proxies yet.
func newEmptySite(t *testing.T, routes int) *site {
	s := &site{world: newWorld(t), host: host(routes / 2)}
	for _, ns := range []netns.NS{s.node, s.client, s.server} {
		algorithm := "reno" // the one that every namespace may choose
		if ns == s.server {
			algorithm = *backendCongestion
		}
		netnstest.Run(t, ns, "sysctl", "-qw", "net.ipv4.tcp_congestion_control="+algorithm)
	}
	s.startBackend(t)
	return s
}

func newSite(t *testing.T, proxies []httpProxy, routes int) *site {
	return newSiteWith(t, proxies, routes, func(*fakeapi.Server) {})
}

// newSiteWith lets change set further objects before the proxies start.
func newSiteWith(t *testing.T, proxies []httpProxy, routes int, change func(*fakeapi.Server)) *site {
	s := newEmptySite(t, routes)
	api := withIngresses(size{1, 1}.api(), routes)
	change(api)
	for _, p := range proxies {
		s.proxies = append(s.proxies, runningProxy{p, s.start(t, p.peer(routes).onOneProcessor(), api)})
	}
	for _, p := range s.proxies {
		s.waitForHost(t, p, host(routes-1))
		s.waitForHost(t, p, s.host)
		s.checkForwarding(t, p)
	}
	s.waitUntilIdle(t)
	return s
}

// addOtherBuilds adds those of -other-agents. They have minato's ports, so each gets a site, which is returned by name.
func (s *site) addOtherBuilds(t *testing.T, routes int) map[string]*site {
	sites, own := map[string]*site{}, s.proxies[0].httpProxy
	for _, file := range otherBuilds() {
		if own.name != "minato" {
			t.Fatal("-other-agents needs minato among -peers")
		}
		p, build := own, own.peer(routes).builtAs(file)
		p.name, p.args = build.name, func(_ int, kubeconfig, dir string) []string { return build.args(kubeconfig, dir) }
		sites[p.name] = newSite(t, []httpProxy{p}, routes)
		s.proxies = append(s.proxies, sites[p.name].proxies...)
	}
	return sites
}

// startBackend serves the pages. /request describes the request: its number on the connection, and its headers.
// /edit and all below it name the port of the backend, and repeat the header X-Edit. /upload reads the whole
// body before it answers, which nginx does for a mirror.
func (s *site) startBackend(t *testing.T) {
	s.pages = t.TempDir()
	for _, n := range []int{smallPage, largePage} {
		write(s.pages, strconv.Itoa(n), strings.Repeat("x", n))
	}
	request := `number=$connection_requests\n`
	for _, name := range forwardedHeaders {
		request += name + "=$http_" + strings.ReplaceAll(strings.ToLower(name), "-", "_") + `\n`
	}
	backend := peer{name: "backend", args: func(_, dir string) []string {
		return append([]string{"taskset", "-c", "0"}, nginxArgs(dir, fmt.Sprintf(`
	sendfile on;
	tcp_nopush on;
	open_file_cache max=10;
	server {
		listen %d;
		listen %d;
		root %s;
		location = /request { return 200 "%s"; }
		location /edit { return 200 "$server_port $http_x_edit"; }
		location = /upload { mirror /edit; error_page 404 405 =200 /%d; log_not_found off; }
	}
`, connectionPort, serverPort, s.pages, request, smallPage))...)
	}}
	(&world{node: s.server}).start(t, backend, fakeapi.New())
}

func (s *site) waitForHost(t *testing.T, p runningProxy, host string) {
	t.Helper()
	var err error
	for start := time.Now(); time.Since(start) < 3*time.Minute && !p.exited(); time.Sleep(50 * time.Millisecond) {
		if _, err = s.fetch(p, http1, host, "request"); err == nil {
			return
		}
	}
	t.Fatalf("%s does not serve %s: %v\n%s", p.name, host, err, p.output())
}

// checkForwarding fails if the proxies do not do the same work. It follows another request, so the connection to the
// backend must be a kept one.
func (s *site) checkForwarding(t *testing.T, p runningProxy) {
	t.Helper()
	request, err := s.fetch(p, http1, s.host, "request")
	if err != nil {
		t.Fatalf("%s: %v", p.name, err)
	}
	if strings.HasPrefix(request, "number=1\n") {
		t.Fatalf("%s does not keep its connection to the backend", p.name)
	}
	if (p.name == "minato" || p.name == "nginx") && strings.Contains(request, "=\n") {
		t.Fatalf("%s does not send all headers to the backend:\n%s", p.name, request)
	}
}

// waitUntilIdle returns when the proxies have finished their start. minato-agent, for example, writes the status of
// all Ingresses.
func (s *site) waitUntilIdle(t *testing.T) {
	t.Helper()
	var clock cpuClock
	for _, p := range s.proxies {
		clock = append(clock, p.cpuClock(t)...)
	}
	for start := time.Now(); time.Since(start) < *limit; {
		before := clock.read(t)
		if time.Sleep(time.Second); clock.read(t)-before < 5*time.Millisecond {
			return
		}
	}
	t.Fatalf("the proxies are still busy %s after their start", *limit)
}
