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
	From   string       // where Dial connects from, in words
	Notify func(string) // tells the user
	Dial   func(ctx context.Context, network, address string) (net.Conn, error)
	// ResolverFiles are those of the client's resolver. If they are nil, the resolver of this machine is used.
	ResolverFiles *ResolverFiles
	// DialInPod connects from the network of a pod, which is NAMESPACE/NAME. It may be nil.
	DialInPod func(ctx context.Context, pod, network, address string) (net.Conn, error)
	// ReadSocketTables is Prober.Sockets.
	ReadSocketTables func(ctx context.Context, pod, protocol string) (string, error)
}

// Sockets calls d.Tables.
func (d LocalProber) Sockets(ctx context.Context, pod, protocol string) (string, error) {
	return d.ReadSocketTables(ctx, pod, protocol)
}

// Run carries out the steps.
func (d LocalProber) Run(ctx context.Context, s Steps) (Observations, error) {
	d.Notify("will " + s.String() + ", from " + d.From)
	seen := Observations{From: d.From, Backends: make([]Observation, len(s.Backends))}
	if s.Name != "" {
		seen.Addrs, seen.Name = d.resolve(ctx, s.Name)
	}

	var wg sync.WaitGroup
	seen.Addr = s.ChooseAddr(seen.Addrs)
	if seen.Addr.IsValid() && s.Port != 0 {
		to := netip.AddrPortFrom(seen.Addr, s.Port)
		seen.Tries = make([]Observation, s.Tries)
		for i := range seen.Tries {
			wg.Go(func() { seen.Tries[i] = d.connect(ctx, s.Protocol, to) })
		}
		if s.URL != nil {
			wg.Go(func() { seen.Status, seen.HTTP, seen.HTTPResponse = d.request(ctx, s, to) })
		}
	}

	for i, to := range s.Backends {
		wg.Go(func() { seen.Backends[i] = d.connect(ctx, s.Protocol, to) })
	}

	wg.Wait()
	d.askForProtocol(ctx, s, &seen)
	return seen, nil
}

// open connects, and closes the connection when ctx ends.
func (d LocalProber) open(ctx context.Context, protocol string, to netip.AddrPort) (net.Conn, error) {
	dialing, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	c, err := d.Dial(dialing, protocol, to.String())
	if err == nil {
		context.AfterFunc(ctx, func() { c.Close() })
	}
	return c, err
}

func (d LocalProber) connect(ctx context.Context, protocol string, to netip.AddrPort) Observation {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	c, err := d.open(ctx, protocol, to)
	switch {
	case err != nil:
		return failure(err)
	case protocol == "tcp":
		return Observation{Outcome: Connected}
	}

	// UDP needs a payload. DNS servers answer a query, and other programs discard it.
	_ = c.SetDeadline(time.Now().Add(ConnectTimeout)) // if this fails, so does the write
	if err = (&dns.Conn{Conn: c}).WriteMsg(new(dns.Msg).SetQuestion("localhost.", dns.TypeA)); err == nil {
		_, err = c.Read(make([]byte, dns.MaxMsgSize))
	}

	if err == nil {
		return Observation{Outcome: Answered}
	} else if o := failure(err); o.Outcome != TimedOut {
		return o
	}
	return Observation{Outcome: NoAnswer}
}

// failure classifies the error of a connection.
func failure(err error) Observation {
	switch {
	case neterr.IsTimeout(err):
		return Observation{Outcome: TimedOut}
	case neterr.IsRefused(err):
		return Observation{Outcome: Refused}
	}

	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return Observation{Outcome: Unreachable, Detail: err.Error()}
}
