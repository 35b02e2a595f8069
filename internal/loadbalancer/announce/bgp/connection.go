//go:build linux

package bgp

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

const (
	openTimeout = 30 * time.Second // for each of the peer's first two messages
	closeTime   = time.Second      // for the last message to reach the peer
	bfdDown     = 10               // the subcode of Cease in RFC 9384
)

// ending is why a session is stopped.
type ending int

const (
	shuttingDown ending = iota // the node stops forwarding
	deconfigured               // the peer is gone
	reconfigured               // a session with other settings follows
	restarting                 // a session with the same router follows at once
	exiting                    // the process ends, and the node goes on forwarding
	dying                      // the peer is told nothing
)

func (ending) Error() string { return "the session is stopped" }

// subcode is that of the Cease with which the session ends.
func (e ending) subcode() uint8 {
	switch e {
	case deconfigured:
		return packet.BGP_ERROR_SUB_PEER_DECONFIGURED
	case reconfigured, restarting:
		return packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET
	}
	return packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN
}

// connection is an established session.
type connection struct {
	*wire
	*terms
	table  *table
	report func(routes int, problem error) // after each change
	// wantedKeepalive returns the keepalive time of the BGPPeer as it is now. The table wakes the connection for a new
	// one.
	wantedKeepalive func() time.Duration
	paths           <-chan path // with other next hops; may be nil

	sent     map[netip.Prefix]bool
	unsent   map[netip.Prefix]bool // routes that the peer cannot have
	problem  error                 // why it cannot
	complete bool                  // End-of-RIB was sent
}

// handshake exchanges OPEN and KEEPALIVE.
func handshake(w *wire, s *model.BGPSession, p path, restarted bool) (*terms, error) {
	ours, err := open(s, p, restarted)
	if err != nil {
		return nil, fmt.Errorf("encode the OPEN message: %w", err)
	}

	var m *packet.BGPMessage
	if err = w.write(ours); err == nil {
		m, err = w.read(openTimeout)
	}
	if errors.Is(err, errClosedByPeer) {
		return nil, fmt.Errorf("%w at once; it may not have the neighbor %s, may have another session with it, or "+
			"may be waiting after an error", err, p.local)
	}
	if err != nil {
		return nil, err
	}

	theirs, ok := m.Body.(*packet.BGPOpen)
	if !ok {
		return nil, unexpected(m)
	}

	t, err := negotiate(s, p, theirs)
	if err != nil {
		return nil, err
	}

	_ = w.write(packet.NewBGPKeepAliveMessage()) // after an error, the peer's NOTIFICATION says more
	if m, err = w.read(openTimeout); err == nil && m.Header.Type != packet.BGP_MSG_KEEPALIVE {
		err = unexpected(m)
	}
	return t, err
}

// serve sends the table and its changes until the connection fails or ctx ends. It returns why it has ended. bfd
// reports whether the peer watches the node with BFD.
func (c *connection) serve(ctx context.Context, bfd func() bool) error {
	defer c.table.disconnect()

	c.sent = map[netip.Prefix]bool{}
	c.unsent = map[netip.Prefix]bool{}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	// A peer that reads nothing must not delay the end.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(drainTime+closeTime, func() { c.Close() }) })()

	refresh := wake.New()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		fail(c.receive(refresh))
	}()

	var keepalives <-chan time.Time
	var ticker *time.Ticker
	if c.keepalive > 0 {
		ticker = time.NewTicker(c.keepalive)
		defer ticker.Stop()
		keepalives = ticker.C
	}

	err := c.send(true, false)
	for err == nil {
		before := c.keepalive
		c.setKeepalive(c.wantedKeepalive())
		if c.keepalive != before {
			ticker.Reset(c.keepalive)
			_ = c.write(packet.NewBGPKeepAliveMessage()) // the reader reports a failed connection
		}

		select {
		case c.path = <-c.paths:
			err = c.send(true, false)
		case <-c.table.wake:
			err = c.send(false, false)
		case <-refresh:
			err = c.send(true, false)
		case <-keepalives:
			err = c.write(packet.NewBGPKeepAliveMessage())
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}

	how, stopped := errors.AsType[ending](err)
	switch {
	case !stopped:
		c.notify(err)
	case how == dying:
	// A NOTIFICATION would end the routes (RFC 4724). With BFD, they stay only for a successor.
	case c.gracefulRestart && (how == restarting || (how == exiting && !bfd())):
	default:
		c.shutDown(how, closed)
	}
	return err
}

// shutDown drains all routes and ends the session. closed is closed when the peer has ended it too.
func (c *connection) shutDown(how ending, closed <-chan struct{}) {
	await := func(limit time.Duration) {
		select {
		case <-closed:
		case <-time.After(limit):
		}
	}
	if c.send(true, true) == nil && len(c.sent) > 0 {
		await(drainTime)
	}
	c.notify(packet.NewMessageError(packet.BGP_ERROR_CEASE, how.subcode(), nil, ""))
	await(closeTime)
}

// receive reads messages until one is an error.
func (c *connection) receive(refresh wake.Signal) error {
	for {
		m, err := c.read(c.hold)
		switch {
		case err != nil:
			return err
		case m.Header.Type == packet.BGP_MSG_ROUTE_REFRESH:
			refresh.Notify()
		case m.Header.Type == packet.BGP_MSG_OPEN:
			return unexpected(m)
		}
	}
}

// group is routes that can share a message.
type group struct {
	attributes interned
	ipv6       bool
}

// send sends the changes of the table, or all of it. With drain, all routes say that they will be withdrawn.
func (c *connection) send(all, drain bool) error {
	changes, complete := c.table.take(all)
	groups := map[group][]netip.Prefix{}
	gone := map[bool][]netip.Prefix{}
	remove := func(p netip.Prefix) {
		if c.sent[p] {
			delete(c.sent, p)
			gone[p.Addr().Is6()] = append(gone[p.Addr().Is6()], p)
		}
	}

	for p, a := range changes {
		delete(c.unsent, p)
		if a == (interned{}) {
			remove(p)
		} else {
			g := group{a, p.Addr().Is6()}
			groups[g] = append(groups[g], p)
		}
	}

	var messages []*packet.BGPMessage
	for g, prefixes := range groups {
		a := g.attributes.Value()
		a.draining = a.draining || drain
		some, err := c.advertise(prefixes, a)
		messages = append(messages, some...)
		if err != nil {
			c.problem = fmt.Errorf("%s routes are not sent: %w", map[bool]string{false: "IPv4", true: "IPv6"}[g.ipv6], err)
		}

		for _, p := range prefixes {
			if err == nil {
				c.sent[p] = true
			} else {
				c.unsent[p] = true
				remove(p)
			}
		}
	}

	for _, prefixes := range gone { // after the new routes, which may be their replacement
		some, err := withdraw(prefixes)
		if err != nil {
			return fmt.Errorf("encode a withdrawal: %w", err)
		}
		messages = append(messages, some...)
	}

	if complete && !c.complete {
		c.complete = true
		for _, family := range c.families {
			messages = append(messages, packet.NewEndOfRib(family))
		}
	}

	if err := c.write(messages...); err != nil {
		return err
	}
	if len(c.unsent) == 0 {
		c.problem = nil
	}

	c.report(len(c.sent), c.problem)
	return nil
}
