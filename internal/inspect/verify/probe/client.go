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

// Kind selects what a probe requests, and therefore what its answers contain.
type Kind string

const (
	KindBackend Kind = "backend" // the name of the pod that answers
	KindStatus  Kind = "status"  // the HTTP status of /healthz
	KindRecords Kind = "records" // the sorted values of DNS records, or the error code
)

// Probe describes a request to send to one address.
type Probe struct {
	Kind    Kind   `json:"kind"`
	Network string `json:"network"`         // tcp or udp
	Address string `json:"address"`         // HOST:PORT
	Name    string `json:"name,omitempty"`  // the HTTP host, or the DNS name
	Type    uint16 `json:"type,omitempty"`  // DNS record type
	Count   int    `json:"count,omitempty"` // number of sequential connections; 0 means one
}

// Failure says why a probe got no answer.
type Failure string

const (
	Refused     Failure = "refused"
	TimedOut    Failure = "timed out"
	Unreachable Failure = "unreachable"
	Errored     Failure = "error"
)

// Observation is the result of a Probe. A probe stops at its first failed connection.
type Observation struct {
	Answers []string   `json:"answers,omitempty"` // sorted, without duplicates
	Local   netip.Addr `json:"local,omitzero"`    // the client's own address
	Source  netip.Addr `json:"source,omitzero"`   // the address that the backend saw
	Failure Failure    `json:"failure,omitempty"`
	Error   string     `json:"error,omitempty"`
}

// Dialer opens the connection of a probe.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

const maxConcurrentProbes = 128

// Observe runs probes in parallel, and returns their observations in the same order. timeout applies to each
// connection.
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
					o.Failure = classifyError(err)
					o.Error = err.Error()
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

// runOnce opens one connection and returns the answer. It records the local and source addresses in o.
func (p Probe) runOnce(ctx context.Context, dial Dialer, timeout time.Duration, o *Observation) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := dial(ctx, p.Network, p.Address)
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Now()) })() // interrupt I/O when ctx ends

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

	// Return the HTTP status if the probe asks for it, or if the reply does not come from a probe server.
	var id probeReply
	if p.Kind == KindStatus || status != http.StatusOK || json.Unmarshal(body, &id) != nil || id.Pod == "" {
		return StatusAnswer(status), nil
	}

	o.Source = id.Source
	return id.Pod, nil
}

// StatusAnswer formats an HTTP status as an element of Observation.Answers.
func StatusAnswer(status int) string { return "status " + strconv.Itoa(status) }

// exchangeUDP sends a query to a probe server and returns the reply.
func exchangeUDP(c net.Conn) ([]byte, error) {
	b := make([]byte, querySize)
	copy(b, greeting)
	// Ignore EPERM, which the local firewall causes both for DROP and for REJECT. The read below then times out or is
	// refused.
	if _, err := c.Write(b); err != nil && !errors.Is(err, syscall.EPERM) {
		return nil, err
	}
	n, err := c.Read(b)
	return b[:n], err
}

func (p Probe) getHTTP(c net.Conn) (status int, body []byte, err error) {
	host := cmp.Or(p.Name, p.Address)
	if _, err := fmt.Fprintf(c, "GET /healthz HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", host); err != nil {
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
	query := new(dns.Msg).SetQuestion(p.Name, p.Type).SetEdns0(conn.UDPSize, false)
	if err := conn.WriteMsg(query); err != nil {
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
		if srv, ok := rr.(*dns.SRV); ok { // omit priority and weight, which vary between servers
			values = append(values, fmt.Sprintf("%s:%d", srv.Target, srv.Port))
		} else {
			values = append(values, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	return RecordsAnswer(values...), nil
}

// RecordsAnswer formats DNS record values as an element of Observation.Answers. It removes duplicates, because
// CoreDNS's autopath repeats a CNAME.
func RecordsAnswer(values ...string) string {
	unique := slices.Compact(slices.Sorted(slices.Values(values)))
	return cmp.Or(strings.Join(unique, " "), "no records")
}
