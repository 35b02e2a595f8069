//go:build linux

package walkthrough

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// laptop is the host of a container with `minato up --publish`. It has no route to the cluster, and only the published
// ports at its loopback.
type laptop struct {
	w     *world.World
	ns    netns.NS
	admin string // the kubeconfig
}

func newLaptop(t *testing.T, images ...string) laptop {
	t.Helper()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "2", "--publish"}, Images: images,
		IPv4: "the published ports are of IPv4"})
	l := laptop{w: w, ns: w.Topology.Internet, admin: filepath.Join(t.TempDir(), "admin")}
	engine := portforward.New(portforward.Config{OnError: func(_ net.Addr, err error) { t.Error(err) }})
	t.Cleanup(func() { engine.Shutdown(false) })
	for outer, inner := range map[int]int{16443: 6443, 18080: 80, 18443: 443} {
		port, err := l.ns.Listen(t.Context(), "tcp", world.At("127.0.0.1", outer))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { port.Close() })
		engine.ServeTCP(port, func(ctx context.Context) (net.Conn, error) {
			return l.ns.DialContext(ctx, "tcp", world.At(netnstest.HostAddr, inner))
		})
	}
	if err := os.WriteFile(l.admin, []byte(mustVerb(t, w, "kubeconfig", "--port", "16443")), 0o600); err != nil {
		t.Fatal(err)
	}
	return l
}

// line is a command line for a shell on the laptop.
func (l laptop) line(kubeconfig, command string) string {
	return fmt.Sprintf("nsenter --net=%s env KUBECONFIG=%s %s", l.ns.Path(), kubeconfig, command)
}

// kubectl runs kubectl as the administrator, with an input.
func (l laptop) kubectl(t *testing.T, args, input string) string {
	t.Helper()
	return l.w.Must(t, "bash", "-c",
		l.line(l.admin, l.w.Minato+" kubectl --kubeconfig "+l.admin+" "+args)+" <<'END'\n"+input+"\nEND")
}

func (l laptop) curl(url string) error {
	r := l.w.Shell("/", l.line("", "curl -fsSk --noproxy '*' "+url))
	if !strings.Contains(r.Stdout, "Welcome to nginx") {
		return fmt.Errorf("%s: %v: %s", url, r.Err, r.Output())
	}
	return nil
}

func TestPublishedPortsLeadToTheAPIAndToIngresses(t *testing.T) { // not parallel: it counts lost connections
	l := newLaptop(t, "nginx")
	l.kubectl(t, "create deployment shop --image=nginx", "")
	l.kubectl(t, "expose deployment shop --port=80", "")
	l.kubectl(t, "create ingress shop --class=minato --rule='shop.localhost/*=shop:80'", "")
	wantText(t, l.kubectl(t, "--server https://localhost:16443 get ingress", ""), "shop.localhost")
	for _, url := range []string{"http://shop.localhost:18080", "https://shop.localhost:18443"} {
		poll.OKWithin(t, podTime, func() error { return l.curl(url) })
	}
	l.kubectl(t, "create ingress private --class=minato --rule='private.localhost/*=shop:80' "+
		"--annotation=nginx.ingress.kubernetes.io/allowlist-source-range=172.16.0.0/12", "")
	poll.OKWithin(t, netTime, func() error {
		if err := l.curl("http://private.localhost:18080"); !strings.Contains(fmt.Sprint(err), "403") {
			return fmt.Errorf("a client outside the allowlist gets %v, want 403", err)
		}
		return nil
	})
	wantText(t, l.w.OnLAN("curl", "-sS", "-H", "Host: private.localhost", "http://127.0.0.1").Output(), "Welcome to nginx")

	sockets := l.w.Must(t, "ss", "-Hltn", "sport = :80")
	if strings.Count(sockets, "\n") != 2 {
		t.Errorf("port 80 should be open only at the loopback and the uplink:\n%s", sockets)
	}

	replaced := make(chan world.Result, 1)
	go func() { replaced <- l.w.Verb("up", "--replace", "--detach") }()
	for done := false; !done; {
		done = len(replaced) > 0 // and one more request follows
		if err := l.curl("http://shop.localhost:18080"); err != nil {
			t.Errorf("during --replace: %v", err)
		}
	}
	if r := <-replaced; r.Err != nil {
		t.Fatal(r.Output())
	}
	wantText(t, l.kubectl(t, "get nodes", ""), "node2")

	mustVerb(t, l.w, "down")
	netnstest.ServeTCP(t, l.w.Host, "another program", world.At(netnstest.HostAddr, 443))
	wantText(t, l.w.Verb("up", "--detach").Output(), "publish port 443", "address already in use", "--publish=false")
}
