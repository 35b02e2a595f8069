package liveprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"minato/internal/sys/neterr"

	"github.com/miekg/dns"
)

// LocalProber is a Prober that uses the sockets of this process.
type LocalProber struct {
	From   string       // describes where Dial connects from
	Notify func(string) // prints a progress message
	Dial   func(ctx context.Context, network, address string) (net.Conn, error)
	// ResolverFiles configures DNS lookups as on the client. If it is nil, this machine's resolver is used.
	ResolverFiles *ResolverFiles
	// DialInPod connects from the network of a pod, which is NAMESPACE/NAME. It may be nil.
	DialInPod func(ctx context.Context, pod, network, address string) (net.Conn, error)
	// ReadSocketTables implements Prober.Sockets.
	ReadSocketTables func(ctx context.Context, pod, protocol string) (string, error)
}

// Sockets implements Prober by calling ReadSocketTables.
func (p LocalProber) Sockets(ctx context.Context, pod, protocol string) (string, error) {
	return p.ReadSocketTables(ctx, pod, protocol)
}

// Run implements Prober. It resolves the name first, and then opens all connections concurrently.
func (p LocalProber) Run(ctx context.Context, s Steps) (Observations, error) {
	p.Notify("will " + s.String() + ", from " + p.From)
	observed := Observations{From: p.From, Backends: make([]Observation, len(s.Backends))}
	if s.Name != "" {
		observed.ResolvedAddrs, observed.Lookup = p.resolveName(ctx, s.Name)
	}

	var wg sync.WaitGroup
	observed.Addr = s.ChooseAddr(observed.ResolvedAddrs)
	if observed.Addr.IsValid() && s.Port != 0 {
		to := netip.AddrPortFrom(observed.Addr, s.Port)
		observed.Tries = make([]Observation, s.Tries)
		for i := range observed.Tries {
			wg.Go(func() { observed.Tries[i] = p.tryConnect(ctx, s.Protocol, to) })
		}
		if s.URL != nil {
			wg.Go(func() { observed.HTTPStatus, observed.HTTP, observed.HTTPResponse = p.sendHTTPRequest(ctx, s, to) })
		}
	}

	for i, to := range s.Backends {
		wg.Go(func() { observed.Backends[i] = p.tryConnect(ctx, s.Protocol, to) })
	}

	wg.Wait()
	p.detectProtocol(ctx, s, &observed)
	return observed, nil
}

// dialWithTimeout connects within ConnectTimeout. The connection is closed when ctx is canceled.
func (p LocalProber) dialWithTimeout(ctx context.Context, protocol string, to netip.AddrPort) (net.Conn, error) {
	dialing, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	c, err := p.Dial(dialing, protocol, to.String())
	if err == nil {
		context.AfterFunc(ctx, func() { c.Close() })
	}
	return c, err
}

// tryConnect opens one connection and reports the outcome. For UDP, it also waits for a reply.
func (p LocalProber) tryConnect(ctx context.Context, protocol string, to netip.AddrPort) Observation {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	c, err := p.dialWithTimeout(ctx, protocol, to)
	switch {
	case err != nil:
		return classifyDialError(err)
	case protocol == "tcp":
		return Observation{Outcome: Connected}
	}

	// UDP needs a payload. DNS servers answer this query, and other applications discard it.
	_ = c.SetDeadline(time.Now().Add(ConnectTimeout)) // an error here makes the write fail too
	query := new(dns.Msg).SetQuestion("localhost.", dns.TypeA)
	err = (&dns.Conn{Conn: c}).WriteMsg(query)
	if err == nil {
		_, err = c.Read(make([]byte, dns.MaxMsgSize))
	}

	if err == nil {
		return Observation{Outcome: Answered}
	}
	if o := classifyDialError(err); o.Outcome != TimedOut {
		return o
	}
	return Observation{Outcome: NoAnswer}
}

// classifyDialError converts a connection error into an Observation.
func classifyDialError(err error) Observation {
	switch {
	case neterr.IsTimeout(err):
		return Observation{Outcome: TimedOut}
	case neterr.IsRefused(err):
		return Observation{Outcome: Refused}
	}

	// Report only the innermost error, such as "no route to host".
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return Observation{Outcome: Unreachable, Detail: err.Error()}
}
