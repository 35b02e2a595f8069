//go:build linux

package compare

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// requestCase is a load of clients that keep their connections, and each wait for an answer before they ask again.
type requestCase struct {
	routes, clients, bytes int
	protocol               protocol
	streams                int  // on each connection; 0: one
	upload                 bool // the bytes are those of the request, and the response is the small page
}

func (c requestCase) String() string {
	return fmt.Sprintf("request,routes=%d,clients=%d,bytes=%d,protocol=%s%s",
		c.routes, c.clients, c.bytes, c.protocol.name, c.variant(","))
}

func (c requestCase) variant(separator string) string {
	switch {
	case c.upload:
		return separator + "upload"
	case c.streams > 0:
		return fmt.Sprint(separator, "streams=", c.streams)
	}
	return ""
}

// requestCases are sorted by routes.
func requestCases() (all []requestCase) {
	for _, c := range []requestCase{
		{routes: 1, clients: 32, bytes: smallPage},
		{routes: 1, clients: 32, bytes: largePage},
		{routes: 1, clients: 256, bytes: smallPage},
		{routes: 5000, clients: 32, bytes: smallPage},
		{routes: 5000, clients: 32, bytes: largePage},
	} {
		for _, c.protocol = range []protocol{http1, http1TLS, http2TLS} {
			all = append(all, c)
		}
		if c.upload = c.bytes == largePage; !c.upload {
			c.streams = 8
		}
		if c.clients == 32 {
			all = append(all, c)
		}
	}
	return all
}

func printRequestHeader() {
	printHeader("routes", "clients", "bytes", "protocol", "proxy", "CPU for a request", "to nginx", "to Traefik", "p99",
		"to nginx", "PSS MB")
}

func compareRequests(t *testing.T, proxies []httpProxy, cases []requestCase) {
	printRequestHeader()
	for len(cases) > 0 {
		routes := cases[0].routes
		n := slices.IndexFunc(cases, func(c requestCase) bool { return c.routes != routes })
		if n < 0 {
			n = len(cases)
		}
		t.Run(fmt.Sprintf("routes=%d", routes), func(t *testing.T) {
			s := newSite(t, proxies, routes)
			others := s.addOtherBuilds(t, routes)
			for _, c := range cases[:n] {
				s.printRequests(t, c, func(t *testing.T, p runningProxy, c requestCase) (time.Duration, []time.Duration) {
					return cmp.Or(others[p.name], s).measureRequests(t, p, c)
				})
			}
			for _, p := range s.proxies {
				cmp.Or(others[p.name], s).saveHeap(t, p.name)
			}
		})
		cases = cases[n:]
	}
}

func (s *site) printRequests(t *testing.T, c requestCase,
	measure func(*testing.T, runningProxy, requestCase) (time.Duration, []time.Duration)) {
	cpu, p99, memory := samples{}, samples{}, samples{}
	for range *rounds {
		for _, p := range s.proxies {
			used, latencies := measure(t, p, c)
			cpu.add(p.name, float64(used.Microseconds())/float64(len(latencies)))
			p99.add(p.name, at(latencies, 0.99).Seconds()*1000)
			memory.add(p.name, p.proportionalKB(t, "Pss")/1024)
		}
	}
	for _, p := range s.proxies {
		fmt.Printf("| %d | %d | %d | %s | %s | %.1f µs | %s | %s | %.1f ms | %s | %.0f | load %s |\n",
			c.routes, c.clients, c.bytes, c.protocol.title+c.variant(", "), p.name,
			median(cpu[p.name]), cpu.ratio(p.name, "nginx"), cpu.ratio(p.name, "traefik"),
			median(p99[p.name]), p99.ratioWithRange(p.name, "nginx"), median(memory[p.name]), load())
	}
}

// measureRequests returns the CPU time of a proxy in a window of a longer load, and the latencies of the requests that
// ended in it. The handshakes are over before the window begins.
func (s *site) measureRequests(t *testing.T, p runningProxy, c requestCase) (time.Duration, []time.Duration) {
	t.Helper()
	warmUp := 250*time.Millisecond + time.Duration(c.clients)*2*time.Millisecond
	duration := warmUp + *window + 50*time.Millisecond
	log := filepath.Join(t.TempDir(), "requests")
	defer os.Remove(log)
	ctx, cancel := context.WithTimeout(t.Context(), duration+poll.Timeout)
	defer cancel()
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, "taskset", append([]string{"-c", "0", "h2load", "--log-file", log,
		fmt.Sprintf("--duration=%dms", duration.Milliseconds())}, s.h2loadArgs(p.httpProxy, c)...)...)
	cmd.Stdout, cmd.Stderr = &out, &out
	clock := p.cpuClock(t)
	if err := netnstest.Start(s.client, cmd); err != nil {
		t.Fatal(err)
	}
	time.Sleep(warmUp)
	before, from := clock.read(t), time.Now()
	time.Sleep(*window)
	used, to := clock.read(t)-before, time.Now()
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%s, %s: run h2load: %v\n%s", c, p.name, err, &out)
	}
	for _, want := range c.protocol.h2loadOutput() {
		if !strings.Contains(out.String(), want) {
			t.Fatalf("%s, %s: h2load did not print %q:\n%s\n%s", c, p.name, want, &out, p.output())
		}
	}
	latencies, err := readLatencies(log, from, to)
	if err != nil {
		t.Fatalf("%s, %s: read the log of h2load: %v", c, p.name, err)
	}
	return used, latencies
}

func (s *site) h2loadArgs(p httpProxy, c requestCase) []string {
	args := []string{"--clients", strconv.Itoa(c.clients), "--connect-to", p.address(c.protocol),
		"--max-concurrent-streams", strconv.Itoa(max(c.streams, 1))}
	page := strconv.Itoa(c.bytes)
	if c.upload {
		args, page = append(args, "--data", filepath.Join(s.pages, page)), "upload"
	}
	if c.protocol != http2TLS {
		args = append(args, "--h1")
	}
	if !c.protocol.tls {
		return append(args, "http://"+s.host+"/"+page)
	}
	return append(args, "--tls13-ciphers", tls.CipherSuiteName(cipherSuite), "--groups", keyExchange.String(),
		"https://"+s.host+"/"+page)
}

// h2loadOutput is what h2load prints if no request has failed, and the proxy has agreed to the same as all others.
func (p protocol) h2loadOutput() []string {
	want := []string{" 0 failed, 0 errored, 0 timeout", " 0 3xx, 0 4xx, 0 5xx", "Application protocol: " + p.alpn}
	if p.tls {
		want = append(want, "TLS Protocol: TLSv1.3", "Cipher: "+tls.CipherSuiteName(cipherSuite),
			"Server Temp Key: "+keyExchange.String()+" ")
	}
	return want
}

// readLatencies returns the latencies of the requests that ended between from and to.
func readLatencies(log string, from, to time.Time) (all []time.Duration, _ error) {
	text, err := os.ReadFile(log)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		var start, status, latency int64 // both times in µs
		if _, err := fmt.Sscan(line, &start, &status, &latency); err != nil {
			return nil, fmt.Errorf("parse %q: %w", line, err)
		}
		if end := time.UnixMicro(start + latency); end.After(from) && end.Before(to) {
			all = append(all, time.Duration(latency)*time.Microsecond)
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("no request ended within %s; use a longer -window", to.Sub(from))
	}
	return all, nil
}
