//go:build linux

package bgp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/ipv6"

	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/sys/netns"
)

const (
	// routerSearchTimeout is longer than the 10 s between the router advertisements that FRR sends on an unnumbered link.
	routerSearchTimeout = 12 * time.Second
	// solicitationInterval is the time between two router solicitations (RFC 4861, 10).
	solicitationInterval = 4 * time.Second
	// onLinkHopLimit is the hop limit of Neighbor Discovery packets. It proves that a packet was not forwarded.
	onLinkHopLimit = 255
)

// findRouter returns the link-local address of the router at the other end of an unnumbered link. Both ends learn each
// other's address from router advertisements (RFC 4861).
func findRouter(ctx context.Context, ns netns.NS, link string) (netip.Addr, error) {
	var raw net.PacketConn
	err := ns.Do(func() (err error) {
		const isIPv6 = true
		config := net.ListenConfig{Control: bfd.SocketControl(link, isIPv6, nil)}
		raw, err = config.ListenPacket(ctx, "ip6:ipv6-icmp", "::")
		return err
	})
	if err != nil {
		return netip.Addr{}, fmt.Errorf("look for a router: %w", unwrapSocketError(err))
	}
	defer raw.Close()

	// Closing the socket interrupts the search when ctx is canceled.
	stopClosing := context.AfterFunc(ctx, func() { raw.Close() })
	defer stopClosing()

	router, err := discoverRouter(raw)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return netip.Addr{}, fmt.Errorf("no router advertisement has arrived on %s; enable them on the router", link)
	}
	if err != nil {
		return netip.Addr{}, fmt.Errorf("look for a router on %s: %w", link, unwrapSocketError(err))
	}
	return router, nil
}

// discoverRouter solicits router advertisements on an ICMPv6 socket, and returns the sender of the first one. It
// returns os.ErrDeadlineExceeded if none arrives within routerSearchTimeout.
func discoverRouter(raw net.PacketConn) (netip.Addr, error) {
	var filter ipv6.ICMPFilter
	filter.SetAll(true)
	filter.Accept(ipv6.ICMPTypeRouterAdvertisement)

	conn := ipv6.NewPacketConn(raw)
	err := errors.Join(
		conn.SetICMPFilter(&filter),
		conn.SetMulticastHopLimit(onLinkHopLimit),
		conn.SetMulticastLoopback(false),
		conn.SetControlMessage(ipv6.FlagHopLimit, true),
	)
	if err != nil {
		return netip.Addr{}, err
	}

	for waited := time.Duration(0); waited < routerSearchTimeout; waited += solicitationInterval {
		if err := advertiseAndSolicit(raw); err != nil {
			return netip.Addr{}, err
		}

		_ = raw.SetReadDeadline(time.Now().Add(solicitationInterval))
		router, err := readRouterAdvertisement(conn)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return router, err
		}
	}
	return netip.Addr{}, os.ErrDeadlineExceeded
}

// advertiseAndSolicit sends a router advertisement, from which the router learns this node's address, and then a router
// solicitation. The advertisement has a lifetime of 0, so that no host uses the node as a gateway.
func advertiseAndSolicit(conn net.PacketConn) error {
	advertisement := [16]byte{byte(ipv6.ICMPTypeRouterAdvertisement)}
	if _, err := conn.WriteTo(advertisement[:], &net.IPAddr{IP: net.IPv6linklocalallnodes}); err != nil {
		return err
	}

	solicitation := [8]byte{byte(ipv6.ICMPTypeRouterSolicitation)}
	_, err := conn.WriteTo(solicitation[:], &net.IPAddr{IP: net.IPv6linklocalallrouters})
	return err
}

// readRouterAdvertisement waits for a router advertisement from a link-local neighbor, and returns the sender's
// address.
func readRouterAdvertisement(conn *ipv6.PacketConn) (netip.Addr, error) {
	buf := make([]byte, 64)
	for {
		_, control, from, err := conn.ReadFrom(buf)
		if err != nil {
			return netip.Addr{}, err
		}
		if control == nil || control.HopLimit != onLinkHopLimit {
			continue
		}

		sender, _ := netip.AddrFromSlice(from.(*net.IPAddr).IP)
		if sender.IsLinkLocalUnicast() {
			return sender, nil
		}
	}
}
