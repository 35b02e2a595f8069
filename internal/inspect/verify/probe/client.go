package probe

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"minato/internal/sys/neterr"

	"github.com/miekg/dns"
)

// Kind says what a probe asks for, and so what its answers are.
type Kind string

const (
	KindBackend Kind = "backend" // the name of the pod that answers
	KindStatus  Kind = "status"  // the HTTP status of /healthz
	KindRecords Kind = "records" // the sorted values of DNS records, or the error code
)

// Probe is one question to one address.
type Probe struct {
	Kind    Kind   `json:"kind"`
	Network string `json:"network"`         // tcp or udp
	Address string `json:"address"`         // HOST:PORT
	Name    string `json:"name,omitempty"`  // the HTTP host, or the DNS name
	Type    uint16 `json:"type,omitempty"`  // of the DNS records
	Count   int    `json:"count,omitempty"` // of connections, one after another; at least one
}

// Failure says why a probe got no answer.
type Failure string

const (
	Refused     Failure = "refused"
	TimedOut    Failure = "timed out"
	Unreachable Failure = "unreachable"
	Errored     Failure = "error"
)

// Observation is the result of a Probe. It ends with the first connection that fails.
type Observation struct {
	Answers []string   `json:"answers,omitempty"` // sorted, each one once
	Local   netip.Addr `json:"local,omitzero"`    // the client's own address
	Source  netip.Addr `json:"source,omitzero"`   // the address that the backend saw
	Failure Failure    `json:"failure,omitempty"`
	Error   string     `json:"error,omitempty"`
}

// Dialer opens the connection of a probe.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// maxConcurrentProbes bounds the probes that one client has under way.
const maxConcurrentProbes = 128

// Observe carries out probes in parallel. The timeout is that of each connection.
func Observe(ctx context.Context, dial Dialer, probes []Probe, timeout time.Duration) []Observation {
	observations := make([]Observation, len(probes))
	slots := make(chan struct{}, maxConcurrentProbes)
	var wg sync.WaitGroup
	for i, p := range probes {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			o := &observations[i]
			for range max(p.Count, 1) {
				answer, err := p.runOnce(ctx, dial, timeout, o)
				if err != nil {
					o.Failure, o.Error = classifyError(err), err.Error()
					break
				}
				o.Answers = append(o.Answers, answer)
			}
			slices.Sort(o.Answers)
			o.Answers = slices.Compact(o.Answers)
		})
	}

	wg.Wait()
	return observations
}

func classifyError(err error) Failure {
	switch {
	case neterr.IsRefused(err):
		return Refused
	case neterr.IsUnreachable(err):
		return Unreachable
	case neterr.IsTimeout(err):
		return TimedOut
	}
	return Errored
}

// runOnce makes one connection, and writes its addresses to o.
func (p Probe) runOnce(ctx context.Context, dial Dialer, timeout time.Duration, o *Observation) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := dial(ctx, p.Network, p.Address)
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })()

	if local, err := netip.ParseAddrPort(c.LocalAddr().String()); err == nil {
		o.Local = local.Addr().Unmap()
	}
	if p.Kind == KindRecords {
		return p.queryDNS(c)
	}

	var body []byte
	status := http.StatusOK
	if p.Network == "udp" {
		body, err = exchangeUDP(c)
	} else {
		status, body, err = p.getHTTP(c)
	}

	if err != nil {
		return "", err
	}

	var id identity
	if p.Kind == KindStatus || status != http.StatusOK || json.Unmarshal(body, &id) != nil || id.Pod == "" {
		return StatusAnswer(status), nil
	}

	o.Source = id.Source
	return id.Pod, nil
}

// StatusAnswer returns the answer that stands for an HTTP status.
func StatusAnswer(status int) string { return "status " + strconv.Itoa(status) }

func exchangeUDP(c net.Conn) ([]byte, error) {
	b := make([]byte, querySize)
	copy(b, greeting)
	// A rule of this machine gives EPERM whether it drops or rejects. Only the read tells them apart.
	if _, err := c.Write(b); err != nil && !errors.Is(err, syscall.EPERM) {
		return nil, err
	}
	n, err := c.Read(b)
	return b[:n], err
}

func (p Probe) getHTTP(c net.Conn) (status int, body []byte, err error) {
	if _, err := fmt.Fprintf(c, "GET /healthz HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n",
		cmp.Or(p.Name, p.Address)); err != nil {
		return 0, nil, err
	}
	r, err := http.ReadResponse(bufio.NewReader(io.LimitReader(c, 64<<10)), nil)
	if err != nil {
		return 0, nil, err
	}
	defer r.Body.Close()
	body, err = io.ReadAll(r.Body)
	return r.StatusCode, body, err
}

func (p Probe) queryDNS(c net.Conn) (string, error) {
	conn := &dns.Conn{Conn: c, UDPSize: 1232}
	if err := conn.WriteMsg(new(dns.Msg).SetQuestion(p.Name, p.Type).SetEdns0(conn.UDPSize, false)); err != nil {
		return "", err
	}

	m, err := conn.ReadMsg()
	if err != nil {
		return "", err
	}
	if m.Rcode != dns.RcodeSuccess {
		return dns.RcodeToString[m.Rcode], nil
	}

	var values []string
	for _, rr := range m.Answer {
		if srv, ok := rr.(*dns.SRV); ok { // the priority and the weight are the server's choice
			values = append(values, fmt.Sprintf("%s:%d", srv.Target, srv.Port))
		} else {
			values = append(values, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	return RecordsAnswer(values...), nil
}

// RecordsAnswer returns the answer that stands for DNS records with these values. Duplicates do not count:
// CoreDNS's autopath repeats a CNAME.
func RecordsAnswer(values ...string) string {
	return cmp.Or(strings.Join(slices.Compact(slices.Sorted(slices.Values(values))), " "), "no records")
}
