//go:build linux

package compare

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/poll"
)

// http3QUIC is compared only with Traefik, which has the same library. Debian's h2load lacks it, so the clients run in
// this process.
var http3QUIC = protocol{"http3", "HTTP/3", true, http3.NextProtoH3}

func http3Cases() []requestCase {
	return []requestCase{{routes: 1, clients: 32, bytes: smallPage, protocol: http3QUIC},
		{routes: 1, clients: 32, bytes: largePage, protocol: http3QUIC}}
}

func compareHTTP3(t *testing.T, proxies []httpProxy, cases []requestCase) {
	proxies = slices.DeleteFunc(slices.Clone(proxies),
		func(p httpProxy) bool { return p.name != "minato" && p.name != "traefik" })
	if len(proxies) == 0 {
		t.Log("-peers selects no proxy with HTTP/3")
		return
	}
	for i, p := range proxies {
		if p.name == "traefik" {
			proxies[i].args = func(routes int, kubeconfig, dir string) []string {
				return withHTTP3(t, p.args(routes, kubeconfig, dir))
			}
		}
	}
	s := newSiteWith(t, proxies, 1, func(api *fakeapi.Server) {
		api.Selectors = true // or the watch of one ConfigMap gets all of them
		class := ingressClass()
		class.Spec.Parameters = &networkingv1.IngressClassParametersReference{Kind: "ConfigMap", Name: "parameters",
			Scope: new(networkingv1.IngressClassParametersReferenceScopeNamespace), Namespace: new(namespace)}
		api.Set(class, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "parameters"},
			Data: map[string]string{"use-http3": "true"}})
	})
	printRequestHeader()
	for _, c := range cases {
		s.printRequests(t, c, s.measureHTTP3)
	}
}

// withHTTP3 changes the file that the last argument of Traefik names. The other cases do without its header Alt-Svc.
func withHTTP3(t *testing.T, args []string) []string {
	file := args[len(args)-1]
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	write(filepath.Dir(file), filepath.Base(file), strings.Replace(string(text), "{tls: {}}", "{tls: {}}, http3: {}", 1))
	return args
}

// measureHTTP3 is measureRequests for HTTP/3.
func (s *site) measureHTTP3(t *testing.T, p runningProxy, c requestCase) (time.Duration, []time.Duration) {
	t.Helper()
	load, stop := context.WithCancel(t.Context())
	defer stop()
	var clients sync.WaitGroup
	answers, errs := make([][]timedAnswer, c.clients), make([]error, c.clients)
	for i := range c.clients {
		client, hangUp := s.dialHTTP3(t, p)
		clients.Go(func() {
			defer hangUp()
			answers[i], errs[i] = askUntil(load, client, fmt.Sprintf("https://%s/%d", s.host, c.bytes), c.bytes)
		})
	}
	clock := p.cpuClock(t)
	time.Sleep(250 * time.Millisecond)
	before, from := clock.read(t), time.Now()
	time.Sleep(*window)
	used, to := clock.read(t)-before, time.Now()
	stop()
	clients.Wait()
	var latencies []time.Duration
	for _, a := range slices.Concat(answers...) {
		if a.end.After(from) && a.end.Before(to) {
			latencies = append(latencies, a.latency)
		}
	}
	if err := errors.Join(errs...); err != nil || len(latencies) == 0 {
		t.Fatalf("%s, %s: %d answers within the window: %v\n%s", c, p.name, len(latencies), err, p.output())
	}
	return used, latencies
}

// dialHTTP3 returns a client with a socket and a connection of its own.
func (s *site) dialHTTP3(t *testing.T, p runningProxy) (client *http.Client, hangUp func()) {
	socket, err := s.client.ListenPacket(t.Context(), "udp", netip.AddrPortFrom(clientAddr, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	c, err := quic.Dial(t.Context(), socket, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(p.address(http3QUIC))),
		&tls.Config{ServerName: s.host, InsecureSkipVerify: true, NextProtos: []string{http3QUIC.alpn},
			CurvePreferences: []tls.CurveID{keyExchange}}, nil)
	if err != nil {
		t.Fatalf("%s: %v\n%s", p.name, err, p.output())
	}
	if got := c.ConnectionState().TLS.CipherSuite; got != cipherSuite {
		t.Fatalf("%s: the cipher suite is %s", p.name, tls.CipherSuiteName(got))
	}
	transport := (&http3.Transport{DisableCompression: true}).NewClientConn(c)
	return &http.Client{Transport: transport, Timeout: poll.Timeout}, func() {
		c.CloseWithError(0, "")
		socket.Close()
	}
}

type timedAnswer struct {
	end     time.Time
	latency time.Duration
}

// askUntil requests a page of some size again and again, until load ends.
func askUntil(load context.Context, client *http.Client, url string, size int) (all []timedAnswer, _ error) {
	for load.Err() == nil {
		start := time.Now()
		response, err := client.Get(url)
		if err != nil {
			return nil, err
		}
		n, err := io.Copy(io.Discard, response.Body)
		if response.Body.Close(); err != nil || response.StatusCode != http.StatusOK || n != int64(size) {
			return nil, errors.Join(err, fmt.Errorf("the status is %d, with %d bytes", response.StatusCode, n))
		}
		all = append(all, timedAnswer{time.Now(), time.Since(start)})
	}
	return all, nil
}
