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

// routerSearchTimeout is longer than the 10 s between the advertisements that FRR sends on an unnumbered link.
const routerSearchTimeout = 12 * time.Second

// findRouter returns the link-local address of the router at the other end of a link. Both ends learn the other's
// address from router advertisements (RFC 4861). The node's have a lifetime of 0, so nobody takes it for a gateway.
func findRouter(ctx context.Context, ns netns.NS, link string) (netip.Addr, error) {
	var raw net.PacketConn
	err := ns.Do(func() (err error) {
		config := net.ListenConfig{Control: bfd.SocketControl(link, true, nil)}
		raw, err = config.ListenPacket(ctx, "ip6:ipv6-icmp", "::")
		return err
	})
	if err != nil {
		return netip.Addr{}, fmt.Errorf("look for a router: %w", unwrapSocketError(err))
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()

	conn := ipv6.NewPacketConn(raw)
	var filter ipv6.ICMPFilter
	filter.SetAll(true)
	filter.Accept(ipv6.ICMPTypeRouterAdvertisement)
	const onLink = 255
	err = errors.Join(conn.SetICMPFilter(&filter), conn.SetMulticastHopLimit(onLink), conn.SetMulticastLoopback(false),
		conn.SetControlMessage(ipv6.FlagHopLimit, true))
	advertisement := [16]byte{byte(ipv6.ICMPTypeRouterAdvertisement)}
	solicitation := [8]byte{byte(ipv6.ICMPTypeRouterSolicitation)}
	const pause = 4 * time.Second // between solicitations (RFC 4861, 10)
	for i := time.Duration(0); err == nil && i < routerSearchTimeout; i += pause {
		if _, err = raw.WriteTo(advertisement[:], &net.IPAddr{IP: net.IPv6linklocalallnodes}); err == nil {
			_, err = raw.WriteTo(solicitation[:], &net.IPAddr{IP: net.IPv6linklocalallrouters})
		}

		_ = raw.SetReadDeadline(time.Now().Add(pause))
		for err == nil {
			var header *ipv6.ControlMessage
			var from net.Addr
			if _, header, from, err = conn.ReadFrom(make([]byte, 64)); header == nil || header.HopLimit != onLink {
				continue
			}
			if addr, _ := netip.AddrFromSlice(from.(*net.IPAddr).IP); addr.IsLinkLocalUnicast() {
				return addr, nil
			}
		}

		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil
		}
	}

	if err != nil {
		return netip.Addr{}, fmt.Errorf("look for a router on %s: %w", link, unwrapSocketError(err))
	}
	return netip.Addr{}, fmt.Errorf("no router advertisement has arrived on %s; enable them on the router", link)
}
