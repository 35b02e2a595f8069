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
	openTimeout    = 30 * time.Second // for each of the peer's first two messages
	closeTimeout   = time.Second      // for the last message to reach the peer
	subcodeBFDDown = 10               // the subcode of Cease in RFC 9384
)

// stopReason is why a session is stopped.
type stopReason int

const (
	stopShutdown     stopReason = iota // the node stops forwarding
	stopDeconfigured                   // the peer is gone
	stopReconfigured                   // a session with other settings follows
	stopRestart                        // a session with the same router follows at once
	stopExit                           // the process ends, and the node goes on forwarding
	stopSilent                         // the peer is told nothing
)

func (stopReason) Error() string { return "the session is stopped" }

// ceaseSubcode is that of the Cease with which the session ends.
func (e stopReason) ceaseSubcode() uint8 {
	switch e {
	case stopDeconfigured:
		return packet.BGP_ERROR_SUB_PEER_DECONFIGURED
	case stopReconfigured, stopRestart:
		return packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET
	}
	return packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN
}

// connection is an established session.
type connection struct {
	*messageConn
	*sessionParams
	table    *peerTable
	onUpdate func(routes int, problem error) // after each change
	// wantedKeepalive returns the keepalive time of the BGPPeer as it is now. The table wakes the connection for a new
	// one.
	wantedKeepalive func() time.Duration
	pathUpdates     <-chan peerPath // with other next hops; may be nil

	sent         map[netip.Prefix]bool
	unsent       map[netip.Prefix]bool // routes that the peer cannot have
	unsentErr    error                 // why it cannot
	sentEndOfRIB bool                  // End-of-RIB was sent
}

// handshake exchanges OPEN and KEEPALIVE.
func handshake(w *messageConn, s *model.BGPSession, p peerPath, restarted bool) (*sessionParams, error) {
	ours, err := newOpenMessage(s, p, restarted)
	if err != nil {
		return nil, fmt.Errorf("encode the OPEN message: %w", err)
	}

	var m *packet.BGPMessage
	if err = w.writeMessages(ours); err == nil {
		m, err = w.readMessage(openTimeout)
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
		return nil, unexpectedMessageError(m)
	}

	t, err := negotiateParams(s, p, theirs)
	if err != nil {
		return nil, err
	}

	_ = w.writeMessages(packet.NewBGPKeepAliveMessage()) // after an error, the peer's NOTIFICATION says more
	if m, err = w.readMessage(openTimeout); err == nil && m.Header.Type != packet.BGP_MSG_KEEPALIVE {
		err = unexpectedMessageError(m)
	}
	return t, err
}

// serve sends the table and its changes until the connection fails or ctx ends. It returns why it has ended. bfd
// reports whether the peer watches the node with BFD.
func (c *connection) serve(ctx context.Context, bfd func() bool) error {
	defer c.table.stopTracking()

	c.sent = map[netip.Prefix]bool{}
	c.unsent = map[netip.Prefix]bool{}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	// A peer that reads nothing must not delay the end.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(drainPeriod+closeTimeout, func() { c.Close() }) })()

	refresh := wake.New()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		fail(c.receiveLoop(refresh))
	}()

	var keepalives <-chan time.Time
	var ticker *time.Ticker
	if c.keepalive > 0 {
		ticker = time.NewTicker(c.keepalive)
		defer ticker.Stop()
		keepalives = ticker.C
	}

	err := c.sendRoutes(true, false)
	for err == nil {
		before := c.keepalive
		c.setKeepalive(c.wantedKeepalive())
		if c.keepalive != before {
			ticker.Reset(c.keepalive)
			_ = c.writeMessages(packet.NewBGPKeepAliveMessage()) // the reader reports a failed connection
		}

		select {
		case c.peerPath = <-c.pathUpdates:
			err = c.sendRoutes(true, false)
		case <-c.table.updated:
			err = c.sendRoutes(false, false)
		case <-refresh:
			err = c.sendRoutes(true, false)
		case <-keepalives:
			err = c.writeMessages(packet.NewBGPKeepAliveMessage())
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}

	how, stopped := errors.AsType[stopReason](err)
	switch {
	case !stopped:
		c.sendNotification(err)
	case how == stopSilent:
	// A NOTIFICATION would end the routes (RFC 4724). With BFD, they stay only for a successor.
	case c.gracefulRestart && (how == stopRestart || (how == stopExit && !bfd())):
	default:
		c.drainAndClose(how, closed)
	}
	return err
}

// drainAndClose drains all routes and ends the session. closed is closed when the peer has ended it too.
func (c *connection) drainAndClose(how stopReason, closed <-chan struct{}) {
	await := func(limit time.Duration) {
		select {
		case <-closed:
		case <-time.After(limit):
		}
	}
	if c.sendRoutes(true, true) == nil && len(c.sent) > 0 {
		await(drainPeriod)
	}
	c.sendNotification(packet.NewMessageError(packet.BGP_ERROR_CEASE, how.ceaseSubcode(), nil, ""))
	await(closeTimeout)
}

// receiveLoop reads messages until one is an error.
func (c *connection) receiveLoop(refresh wake.Signal) error {
	for {
		m, err := c.readMessage(c.holdTime)
		switch {
		case err != nil:
			return err
		case m.Header.Type == packet.BGP_MSG_ROUTE_REFRESH:
			refresh.Notify()
		case m.Header.Type == packet.BGP_MSG_OPEN:
			return unexpectedMessageError(m)
		}
	}
}

// routeGroup is routes that can share a message.
type routeGroup struct {
	attrs attrsHandle
	ipv6  bool
}

// sendRoutes sends the changes of the table, or all of it. With drain, all routes say that they will be withdrawn.
func (c *connection) sendRoutes(all, drain bool) error {
	changes, complete := c.table.takeChanges(all)
	groups := map[routeGroup][]netip.Prefix{}
	gone := map[bool][]netip.Prefix{}
	remove := func(p netip.Prefix) {
		if c.sent[p] {
			delete(c.sent, p)
			gone[p.Addr().Is6()] = append(gone[p.Addr().Is6()], p)
		}
	}

	for p, a := range changes {
		delete(c.unsent, p)
		if a == (attrsHandle{}) {
			remove(p)
		} else {
			g := routeGroup{a, p.Addr().Is6()}
			groups[g] = append(groups[g], p)
		}
	}

	var messages []*packet.BGPMessage
	for g, prefixes := range groups {
		a := g.attrs.Value()
		a.draining = a.draining || drain
		some, err := c.buildAdvertisements(prefixes, a)
		messages = append(messages, some...)
		if err != nil {
			c.unsentErr = fmt.Errorf("%s routes are not sent: %w", map[bool]string{false: "IPv4", true: "IPv6"}[g.ipv6], err)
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
		some, err := buildWithdrawals(prefixes)
		if err != nil {
			return fmt.Errorf("encode a withdrawal: %w", err)
		}
		messages = append(messages, some...)
	}

	if complete && !c.sentEndOfRIB {
		c.sentEndOfRIB = true
		for _, family := range c.families {
			messages = append(messages, packet.NewEndOfRib(family))
		}
	}

	if err := c.writeMessages(messages...); err != nil {
		return err
	}
	if len(c.unsent) == 0 {
		c.unsentErr = nil
	}

	c.onUpdate(len(c.sent), c.unsentErr)
	return nil
}
