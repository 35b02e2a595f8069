//go:build linux

package shop

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/sys/netns"
)

// The URLs that clients outside the cluster request.
const (
	frontendURL        = "http://shop.example.com/"
	recommendationsURL = "http://shop.example.com/recommendations"
	mobileURL          = "http://api.example.com/"
)

// clients are the traffic from outside the cluster: customers, and a scanner.
type clients struct {
	network netns.NS
	running sync.WaitGroup

	mu       sync.Mutex
	results  map[string]string // of the customers' last requests, by URL
	failures int               // of all their requests
}

// startClients sends traffic to the Ingress and the Gateway until the test ends.
func startClients(t *testing.T, network netns.NS, ingressAddress string) *clients {
	c := &clients{network: network, results: map[string]string{}}
	t.Cleanup(c.running.Wait)

	c.startCustomer(t.Context(), ingressAddress, frontendURL)
	c.startCustomer(t.Context(), ingressAddress, recommendationsURL)
	c.startCustomer(t.Context(), gatewayAddress, mobileURL)
	c.startScanner(t.Context(), ingressAddress, "shop.example.com")
	c.startScanner(t.Context(), gatewayAddress, "api.example.com")
	return c
}

// repeat runs send at a fixed rate until ctx ends, even while earlier runs still wait for a response.
func (c *clients) repeat(ctx context.Context, interval time.Duration, send func()) {
	c.running.Go(func() {
		for tick := time.Tick(interval); ctx.Err() == nil; <-tick {
			c.running.Go(send)
		}
	})
}

func (c *clients) startCustomer(ctx context.Context, address, url string) {
	client := &http.Client{
		Timeout: 15 * time.Second, // longer than the proxy's, or the customer would count as one who left
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext:       dialOnly(c.network, address),
		},
	}
	c.mu.Lock()
	c.results[url] = "pending"
	c.mu.Unlock()

	c.repeat(ctx, 400*time.Millisecond, func() { c.record(url, get(ctx, client, url)) })
}

// dialOnly returns a dialer that connects to port 80 of an address, whatever the URL's host is.
func dialOnly(network netns.NS, address string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		return network.DialContext(ctx, "tcp", net.JoinHostPort(address, "80"))
	}
}

func get(ctx context.Context, client *http.Client, url string) (result string) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err.Error()
	}
	response, err := client.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return err.Error()
	}
	if response.StatusCode != http.StatusOK {
		return response.Status
	}
	return resultOK
}

func (c *clients) record(url, result string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.results[url] = result
	if result != resultOK {
		c.failures++
	}
}

// report returns the result of the last request for each URL, and how many requests have failed so far.
func (c *clients) report() (results map[string]string, failures int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	return maps.Clone(c.results), c.failures
}

// scan is a request of the scanner. HOST stands for a host that the proxy serves.
type scan struct {
	request string
	wait    time.Duration // for the response, before the scanner leaves
}

var scans = []scan{
	// Unknown hosts and paths.
	{"GET / HTTP/1.1\r\nHost: unknown.example.org\r\nConnection: close\r\n\r\n", time.Second},
	{"GET /admin HTTP/1.0\r\n\r\n", time.Second},
	{"GET /wp-login.php HTTP/1.1\r\nHost: HOST\r\nConnection: close\r\n\r\n", time.Second},
	// Malformed requests. The last one is the start of a TLS handshake.
	{"HELLO\r\n\r\n", time.Second},
	{"GET /%zz HTTP/1.1\r\nHost: HOST\r\nConnection: close\r\n\r\n", time.Second},
	{"GET / HTTP/1.1\r\nHost: HOST\r\nno colon\r\n\r\n", time.Second},
	{"POST /slow HTTP/1.1\r\nHost: HOST\r\nTransfer-Encoding: chunked\r\n\r\nnot a chunk\r\n", time.Second},
	{"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00\r\n\r\n", time.Second},
	// Clients that leave: at once, within the headers, within the body, and before the response.
	{"", 0},
	{"GET / HTTP/1.1\r\nHost: HO", 50 * time.Millisecond},
	{"POST /slow HTTP/1.1\r\nHost: HOST\r\nContent-Length: 1000\r\n\r\nshort", 50 * time.Millisecond},
	{"GET /slow HTTP/1.1\r\nHost: HOST\r\n\r\n", 50 * time.Millisecond},
}

// startScanner sends about two bad requests a second to an address.
func (c *clients) startScanner(ctx context.Context, address, host string) {
	dial := dialOnly(c.network, address)
	c.repeat(ctx, 6*time.Second, func() {
		for _, s := range scans {
			conn, err := dial(ctx, "", "")
			if err != nil {
				return // the customers report an address that does not work
			}
			fmt.Fprint(conn, strings.ReplaceAll(s.request, "HOST", host))
			conn.SetDeadline(time.Now().Add(s.wait))
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	})
}
