//go:build linux

// Package load opens new connections at a rate, fetches a page by each (or a datagram's answer over UDP), and keeps
// what became of them: how many failed and why, who answered, and how long it took.
//
// It judges nothing.
package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/sys/netns"
)

// patience is how long one connection may take.
const patience = 5 * time.Second

// Source is where connections start.
type Source struct {
	NS   netns.NS
	Addr netip.Addr // optional: where the namespace has more than one
	DNS  string     // optional: the server that is asked for names
}

// Load is what became of the connections to one address. Start runs it; its methods may be called once Wait has
// returned.
type Load struct {
	Address string

	begun, ended time.Time
	work         sync.WaitGroup
	mu           sync.Mutex
	took         []time.Duration
	failed       []Failure
	answered     map[string]int // by the first line of the page
}

// Failure is a connection without an answer.
type Failure struct {
	At  time.Time // when it was opened
	Err error
}

func (f Failure) Error() string { return f.At.Format("15:04:05.000") + ", " + f.Err.Error() }

// Start opens connections to an address, from all sources by turns, rate times a second until ctx ends.
func Start(ctx context.Context, rate int, from []Source, address string) *Load {
	return start(ctx, rate, from, address, Source.Fetch)
}

// StartSteadily is Start for a machine that may be too slow for the rate.
func StartSteadily(ctx context.Context, rate int, from Source, address string) *Load {
	return Repeat(ctx, rate, 5, address, func(int) (string, error) { return from.Fetch(address) })
}

// Repeat calls request for a number of clients, rate times a second in all, until ctx ends. Each client waits for its
// answer before it goes on, so that there are fewer requests if they take long. After a delay of up to a second, it
// sends the missed requests at once.
func Repeat(ctx context.Context, rate, clients int, address string, request func(client int) (string, error)) *Load {
	l := &Load{Address: address, begun: time.Now(), answered: make(map[string]int)}
	for client := range clients {
		l.work.Go(func() {
			for next := l.begun; ctx.Err() == nil; {
				l.connect(func() (string, error) { return request(client) })
				next = next.Add(time.Duration(clients) * time.Second / time.Duration(rate))
				if oldest := time.Now().Add(-time.Second); next.Before(oldest) {
					next = oldest
				}
				select {
				case <-ctx.Done():
				case <-time.After(time.Until(next)):
				}
			}
		})
	}
	l.work.Go(func() {
		<-ctx.Done()
		l.ended = time.Now()
	})
	return l
}

// StartUDP is Start for clients that send one datagram each, and never again if it is lost. Their ports are in turn: a
// port that was used a moment ago would belong to an old flow. Each Source needs an address.
func StartUDP(ctx context.Context, rate int, from []Source, address string) *Load {
	return start(ctx, rate, from, address, func(s Source, address string) (string, error) {
		const first, ports = 10000, 50000
		return s.exchange(first+int(lastPort.Add(1)%ports), address)
	})
}

// lastPort counts the ports of all clients of UDP in this process.
var lastPort atomic.Uint32

func start(ctx context.Context, rate int, from []Source, address string,
	request func(Source, string) (string, error)) *Load {
	l := &Load{Address: address, begun: time.Now(), answered: make(map[string]int)}
	l.work.Go(func() {
		defer func() { l.ended = time.Now() }()
		for i := 0; ; i++ {
			// By the clock, so that a busy moment makes up for what it has missed.
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Until(l.begun.Add(time.Duration(i) * time.Second / time.Duration(rate)))):
			}
			l.work.Go(func() {
				l.connect(func() (string, error) { return request(from[i%len(from)], address) })
			})
		}
	})
	return l
}

// Wait waits for the last connection after ctx of Start has ended.
func (l *Load) Wait() { l.work.Wait() }

func (l *Load) connect(request func() (string, error)) {
	started := time.Now()
	page, err := request()
	took := time.Since(started)
	line, _, _ := strings.Cut(page, "\n")
	l.mu.Lock()
	defer l.mu.Unlock()
	l.took = append(l.took, took)
	if err != nil {
		l.failed = append(l.failed, Failure{started, fmt.Errorf("after %v: %w", took.Round(time.Millisecond), err)})
		return
	}
	l.answered[line]++
}

// Fetch fetches a page by a connection of its own and returns it.
func (s Source) Fetch(address string) (string, error) {
	address, err := s.resolve(address)
	if err != nil {
		return "", err
	}
	var local net.Addr
	if s.Addr.IsValid() {
		local = &net.TCPAddr{IP: s.Addr.AsSlice()}
	}
	conn, err := s.send("tcp", local, address, "GET / HTTP/1.0\r\n\r\n")
	if err != nil {
		return "", err
	}
	defer conn.Close()
	answer, err := io.ReadAll(conn)
	if err != nil {
		return "", err
	}
	header, page, _ := strings.Cut(string(answer), "\r\n\r\n")
	if _, status, _ := strings.Cut(header, " "); !strings.HasPrefix(status, "200 ") {
		return "", errors.New("not a page: " + header[:min(len(header), 40)])
	}
	return page, nil
}

// exchange sends a datagram from a port and returns its answer.
func (s Source) exchange(port int, address string) (string, error) {
	conn, err := s.send("udp", &net.UDPAddr{IP: s.Addr.AsSlice(), Port: port}, address, "?")
	if err != nil {
		return "", err
	}
	defer conn.Close()
	answer := make([]byte, 1500)
	n, err := conn.Read(answer)
	return string(answer[:n]), err
}

// send opens a connection, from a local address if that is not nil, and sends a request.
func (s Source) send(network string, local net.Addr, address, request string) (conn net.Conn, err error) {
	dialer := net.Dialer{LocalAddr: local, Timeout: patience}
	err = s.NS.Do(func() error {
		conn, err = dialer.Dial(network, address)
		return err
	})
	if err != nil {
		return nil, err
	}
	err = conn.SetDeadline(time.Now().Add(patience))
	if err == nil {
		_, err = io.WriteString(conn, request)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// resolve asks the source's server for the address of a name.
func (s Source) resolve(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	if _, err := netip.ParseAddr(host); err == nil {
		return address, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return s.NS.DialContext(ctx, network, s.DNS)
	}}
	addrs, err := resolver.LookupNetIP(ctx, "ip4", host+".") // no search list
	if err != nil {
		return "", err
	}
	return net.JoinHostPort(addrs[0].String(), port), nil
}

// Connections is how many were opened.
func (l *Load) Connections() int { return len(l.took) }

// Rate is how many were opened each second.
func (l *Load) Rate() float64 { return float64(len(l.took)) / l.ended.Sub(l.begun).Seconds() }

// Failed returns the failed connections, the first failure first.
func (l *Load) Failed() []Failure { return l.failed }

// Answered counts the answers by the first line of the page.
func (l *Load) Answered() map[string]int { return l.answered }

// Quantile is how long the q-th part of the connections took at most.
func (l *Load) Quantile(q float64) time.Duration {
	if len(l.took) == 0 {
		return 0
	}
	slices.Sort(l.took)
	return l.took[min(len(l.took)-1, int(q*float64(len(l.took))))]
}

// String is the outcome in a line, with some of the failures.
func (l *Load) String() string {
	s := fmt.Sprintf("%s: %d connections, %.0f/s, %d failed, p99 %v, slowest %v", l.Address, l.Connections(), l.Rate(),
		len(l.failed), l.Quantile(0.99).Round(100*time.Microsecond), l.Quantile(1).Round(time.Millisecond))
	for _, err := range l.failed[:min(len(l.failed), 5)] {
		s += "\n  " + err.Error()
	}
	return s
}
