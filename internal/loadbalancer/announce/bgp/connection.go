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
	openTimeout    = 30 * time.Second // how long to wait for the peer's OPEN, and then for its first KEEPALIVE
	closeTimeout   = time.Second      // how long to wait for the final NOTIFICATION to reach the peer
	subcodeBFDDown = 10               // the Cease subcode "BFD Down" (RFC 9384)
)

// stopReason is the reason why a session is stopped. It determines what the peer is told. It implements error, so that
// it can be the cause of a canceled context.
type stopReason int

const (
	stopShutdown     stopReason = iota // the node will stop forwarding traffic
	stopDeconfigured                   // the peer was removed from the configuration
	stopReconfigured                   // a session with different settings follows
	stopRestart                        // a new session with the same router follows immediately
	stopExit                           // the process exits, but the node keeps forwarding
	stopSilent                         // the peer is not notified
)

func (stopReason) Error() string { return "the session is stopped" }

// ceaseSubcode returns the subcode for the Cease notification that ends the session.
func (r stopReason) ceaseSubcode() uint8 {
	switch r {
	case stopDeconfigured:
		return packet.BGP_ERROR_SUB_PEER_DECONFIGURED
	case stopReconfigured, stopRestart:
		return packet.BGP_ERROR_SUB_ADMINISTRATIVE_RESET
	}
	return packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN
}

// connection is an established BGP connection. It keeps the peer in sync with a peerTable.
type connection struct {
	*messageConn
	*sessionParams
	table        *peerTable
	onRoutesSent func(numRoutes int, unsentErr error) // called each time routes have been sent
	// wantedKeepalive returns the keepalive time that the BGPPeer currently configures. table.updated signals a change.
	wantedKeepalive func() time.Duration
	pathUpdates     <-chan peerPath // delivers new next hops when the node's addresses change; may be nil

	advertisedPrefixes map[netip.Prefix]bool
	unsendablePrefixes map[netip.Prefix]bool
	unsendableErr      error // why the unsendablePrefixes cannot be advertised to this peer
	sentEndOfRIB       bool
}

// handshake exchanges OPEN and KEEPALIVE messages with the peer, and returns the negotiated parameters. restarted is
// the Restart State flag for graceful restart.
func handshake(conn *messageConn, settings *model.BGPSession, path peerPath, restarted bool) (*sessionParams, error) {
	ourOpen, err := newOpenMessage(settings, path, restarted)
	if err != nil {
		return nil, fmt.Errorf("encode the OPEN message: %w", err)
	}

	var reply *packet.BGPMessage
	err = conn.writeMessages(ourOpen)
	if err == nil {
		reply, err = conn.readMessage(openTimeout)
	}
	if errors.Is(err, errClosedByPeer) {
		return nil, fmt.Errorf("%w at once; it may not have the neighbor %s, may have another session with it, or "+
			"may be waiting after an error", err, path.local)
	}
	if err != nil {
		return nil, err
	}

	peerOpen, ok := reply.Body.(*packet.BGPOpen)
	if !ok {
		return nil, unexpectedMessageError(reply)
	}
	params, err := negotiateParams(settings, path, peerOpen)
	if err != nil {
		return nil, err
	}

	// A write error is ignored, because the NOTIFICATION that is then read from the peer is more informative.
	_ = conn.writeMessages(packet.NewBGPKeepAliveMessage())
	reply, err = conn.readMessage(openTimeout)
	if err != nil {
		return nil, err
	}
	if reply.Header.Type != packet.BGP_MSG_KEEPALIVE {
		return nil, unexpectedMessageError(reply)
	}
	return params, nil
}

// serve sends the table and its changes to the peer until the connection fails or ctx is canceled, and returns the
// reason. isBFDUp reports whether the peer is monitoring this node with BFD.
func (c *connection) serve(ctx context.Context, isBFDUp func() bool) error {
	defer c.table.stopTracking()
	c.advertisedPrefixes = map[netip.Prefix]bool{}
	c.unsendablePrefixes = map[netip.Prefix]bool{}

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	// Force the connection closed soon after ctx is canceled, so that a peer that does not read cannot delay the shutdown.
	cancelForcedClose := context.AfterFunc(ctx, func() {
		time.AfterFunc(drainPeriod+closeTimeout, func() { c.Close() })
	})
	defer cancelForcedClose()

	refreshRequested := wake.New()
	receiverDone := make(chan struct{})
	go func() {
		defer close(receiverDone)
		fail(c.receiveLoop(refreshRequested))
	}()

	err := c.sendLoop(ctx, refreshRequested)

	reason, stoppedOnPurpose := errors.AsType[stopReason](err)
	if !stoppedOnPurpose {
		c.sendNotification(err)
		return err
	}

	// With graceful restart, the peer keeps the routes if the connection closes without a NOTIFICATION (RFC 4724). That
	// does not work after an exit while BFD is up, because no process would keep the BFD session alive.
	peerKeepsRoutes := c.gracefulRestart && (reason == stopRestart || (reason == stopExit && !isBFDUp()))
	if reason != stopSilent && !peerKeepsRoutes {
		c.drainAndClose(reason, receiverDone)
	}
	return err
}

// sendLoop sends all routes, and then route changes and keepalives, until a write fails or ctx is canceled.
func (c *connection) sendLoop(ctx context.Context, refreshRequested wake.Signal) error {
	// A hold time of 0 disables keepalives for the whole connection. keepaliveDue then stays nil and never fires.
	var keepaliveTicker *time.Ticker
	var keepaliveDue <-chan time.Time
	if c.keepalive > 0 {
		keepaliveTicker = time.NewTicker(c.keepalive)
		defer keepaliveTicker.Stop()
		keepaliveDue = keepaliveTicker.C
	}

	err := c.sendRoutes(sendAll)
	for err == nil {
		// Apply any change of the BGPPeer's keepalive time.
		oldKeepalive := c.keepalive
		c.setKeepalive(c.wantedKeepalive())
		if c.keepalive != oldKeepalive {
			keepaliveTicker.Reset(c.keepalive)
			_ = c.writeMessages(packet.NewBGPKeepAliveMessage()) // if the connection has failed, receiveLoop reports that
		}

		select {
		case c.peerPath = <-c.pathUpdates:
			// The next hops have changed, which affects every route.
			err = c.sendRoutes(sendAll)
		case <-c.table.updated:
			err = c.sendRoutes(sendChanges)
		case <-refreshRequested:
			err = c.sendRoutes(sendAll)
		case <-keepaliveDue:
			err = c.writeMessages(packet.NewBGPKeepAliveMessage())
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	return err
}

// drainAndClose marks all routes as draining, waits for drainPeriod, and ends the session with a Cease notification. It
// stops waiting as soon as receiverDone is closed, which happens when the peer ends the session.
func (c *connection) drainAndClose(reason stopReason, receiverDone <-chan struct{}) {
	waitForPeer := func(timeout time.Duration) {
		select {
		case <-receiverDone:
		case <-time.After(timeout):
		}
	}

	err := c.sendRoutes(sendAllDraining)
	if err == nil && len(c.advertisedPrefixes) > 0 {
		waitForPeer(drainPeriod)
	}

	c.sendNotification(packet.NewMessageError(packet.BGP_ERROR_CEASE, reason.ceaseSubcode(), nil, ""))
	waitForPeer(closeTimeout)
}

// receiveLoop reads messages until an error occurs. It signals refreshRequested for each ROUTE-REFRESH message.
func (c *connection) receiveLoop(refreshRequested wake.Signal) error {
	for {
		msg, err := c.readMessage(c.holdTime)
		if err != nil {
			return err
		}

		switch msg.Header.Type {
		case packet.BGP_MSG_ROUTE_REFRESH:
			refreshRequested.Notify()
		case packet.BGP_MSG_OPEN:
			return unexpectedMessageError(msg)
		}
	}
}

// sendMode selects the routes that sendRoutes sends.
type sendMode int

const (
	sendChanges     sendMode = iota // only the routes that have changed
	sendAll                         // the whole table
	sendAllDraining                 // the whole table, with every route marked as draining
)

// sendRoutes sends routes from the table to the peer. It sends End-of-RIB once, as soon as the table is synced.
func (c *connection) sendRoutes(mode sendMode) error {
	includeUnchanged := mode != sendChanges
	routes, synced := c.table.takeChanges(includeUnchanged)

	messages, err := c.buildUpdates(routes, mode)
	if err != nil {
		return err
	}
	if synced && !c.sentEndOfRIB {
		c.sentEndOfRIB = true
		for _, family := range c.families {
			messages = append(messages, packet.NewEndOfRib(family))
		}
	}

	if err := c.writeMessages(messages...); err != nil {
		return err
	}

	if len(c.unsendablePrefixes) == 0 {
		c.unsendableErr = nil
	}
	c.onRoutesSent(len(c.advertisedPrefixes), c.unsendableErr)
	return nil
}

// routeGroup identifies the routes that can share one UPDATE message.
type routeGroup struct {
	attrs attrsHandle
	ipv6  bool
}

// buildUpdates returns the UPDATE messages that advertise or withdraw the routes, and records which prefixes the peer
// then has. A route that can no longer be advertised to this peer is withdrawn.
func (c *connection) buildUpdates(routes map[netip.Prefix]attrsHandle, mode sendMode) ([]*packet.BGPMessage, error) {
	withdrawnByFamily := map[packet.Family][]netip.Prefix{}
	withdrawIfSent := func(prefix netip.Prefix) {
		if c.advertisedPrefixes[prefix] {
			delete(c.advertisedPrefixes, prefix)
			family := familyOf(prefix.Addr().Is6())
			withdrawnByFamily[family] = append(withdrawnByFamily[family], prefix)
		}
	}

	// Group the routes that can share an UPDATE. A route with zero attrs is to be withdrawn.
	groups := map[routeGroup][]netip.Prefix{}
	for prefix, attrs := range routes {
		delete(c.unsendablePrefixes, prefix)
		if attrs == (attrsHandle{}) {
			withdrawIfSent(prefix)
			continue
		}
		group := routeGroup{attrs: attrs, ipv6: prefix.Addr().Is6()}
		groups[group] = append(groups[group], prefix)
	}

	var messages []*packet.BGPMessage
	for group, prefixes := range groups {
		attrs := group.attrs.Value()
		attrs.draining = attrs.draining || mode == sendAllDraining

		updates, err := c.buildAdvertisements(prefixes, attrs)
		if err != nil {
			c.unsendableErr = fmt.Errorf("%s routes are not sent: %w", familyName(group.ipv6), err)
			for _, prefix := range prefixes {
				c.unsendablePrefixes[prefix] = true
				withdrawIfSent(prefix)
			}
			continue
		}

		messages = append(messages, updates...)
		for _, prefix := range prefixes {
			c.advertisedPrefixes[prefix] = true
		}
	}

	// Send withdrawals last, so that the peer already has any routes that replace the withdrawn ones.
	for _, prefixes := range withdrawnByFamily {
		withdrawals, err := buildWithdrawals(prefixes)
		if err != nil {
			return nil, fmt.Errorf("encode a withdrawal: %w", err)
		}
		messages = append(messages, withdrawals...)
	}
	return messages, nil
}

func familyName(ipv6 bool) string {
	if ipv6 {
		return "IPv6"
	}
	return "IPv4"
}
