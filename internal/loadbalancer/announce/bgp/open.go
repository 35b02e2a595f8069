//go:build linux

package bgp

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"minato/internal/model"
)

// restartTime is how long a peer keeps the routes of a node whose session has ended without a word. It is FRR's.
const restartTime = 120

// terms are what both sides of a connection have agreed on.
type terms struct {
	path
	asn             uint32
	internal        bool
	longASNs        bool
	families        []packet.Family
	ipv6Hops        bool // for IPv4 routes (RFC 8950)
	gracefulRestart bool
	hold, keepalive time.Duration
}

// offersIPv6Hops reports whether IPv4 routes should have IPv6 next hops.
func offersIPv6Hops(s *model.BGPSession, p path) bool {
	return s.CarriesFamily(false) && (s.Interface != "" || !p.hop4.IsValid())
}

// open returns the OPEN message. restarted says that this process has not had a session with the peer yet.
func open(s *model.BGPSession, p path, restarted bool) (*packet.BGPMessage, error) {
	all := []packet.ParameterCapabilityInterface{packet.NewCapRouteRefresh(), packet.NewCapFourOctetASNumber(s.LocalASN)}
	var preserved []*packet.CapGracefulRestartTuple
	for _, ipv6 := range []bool{false, true} {
		if s.CarriesFamily(ipv6) {
			all = append(all, packet.NewCapMultiProtocol(familyOf(ipv6)))
			// The node forwards: sessions open only after its rules are in the kernel.
			preserved = append(preserved, packet.NewCapGracefulRestartTuple(familyOf(ipv6), true))
		}
	}

	if s.GracefulRestart {
		all = append(all, packet.NewCapGracefulRestart(restarted, false, restartTime, preserved))
	}
	if offersIPv6Hops(s, p) {
		all = append(all, packet.NewCapExtendedNexthop([]*packet.CapExtendedNexthopTuple{
			packet.NewCapExtendedNexthopTuple(packet.RF_IPv4_UC, packet.AFI_IP6)}))
	}

	return packet.NewBGPOpenMessage(shortASN(s.LocalASN), seconds(s.Hold), p.routerID,
		[]packet.OptionParameterInterface{packet.NewOptionParameterCapability(all)})
}

func seconds(d time.Duration) uint16 { return uint16(min(d/time.Second, math.MaxUint16)) }

// negotiate checks the OPEN message of the peer.
func negotiate(s *model.BGPSession, p path, theirs *packet.BGPOpen) (*terms, error) {
	asn, err := packet.ValidateOpenMsg(theirs, 0, s.LocalASN, p.routerID)
	wrongASN := func(format string, v uint32) error {
		return packet.NewMessageError(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_BAD_PEER_AS, nil,
			fmt.Sprintf("the peer has the AS number %d, but "+format, asn, v))
	}

	switch {
	case err != nil:
		return nil, fmt.Errorf("the peer's OPEN message is not acceptable: %w", err)
	case s.PeerASN != 0 && asn != s.PeerASN:
		return nil, wrongASN("the BGPPeer expects %d", s.PeerASN)
	case s.PeerASN == 0 && (asn == s.LocalASN || asn == 0):
		return nil, wrongASN("dynamicASN is external, and the node has %d", s.LocalASN)
	}

	t := &terms{
		path:     p,
		asn:      s.LocalASN,
		internal: s.IsIBGP(),
		hold:     time.Duration(min(seconds(s.Hold), theirs.HoldTime)) * time.Second,
	}

	t.setKeepalive(s.Keepalive)
	var families []packet.Family
	for _, c := range capabilities(theirs) {
		switch c := c.(type) {
		case *packet.CapMultiProtocol:
			families = append(families, c.CapValue)
		case *packet.CapFourOctetASNumber:
			t.longASNs = true
		case *packet.CapGracefulRestart:
			t.gracefulRestart = s.GracefulRestart
		case *packet.CapExtendedNexthop:
			t.ipv6Hops = t.ipv6Hops || (offersIPv6Hops(s, p) && slices.ContainsFunc(c.Tuples, isIPv6HopForIPv4))
		}
	}

	if len(families) == 0 {
		families = append(families, packet.RF_IPv4_UC) // RFC 4760, 8
	}

	for _, ipv6 := range []bool{false, true} {
		if s.CarriesFamily(ipv6) && slices.Contains(families, familyOf(ipv6)) {
			t.families = append(t.families, familyOf(ipv6))
		}
	}
	return t, nil
}

// setKeepalive shortens a keepalive time that fits the node's hold time, but not the peer's. 0 is the default.
func (t *terms) setKeepalive(wanted time.Duration) {
	t.keepalive = t.hold / 3
	if wanted > 0 {
		t.keepalive = min(wanted, t.keepalive)
	}
}

func isIPv6HopForIPv4(t *packet.CapExtendedNexthopTuple) bool {
	return t.NLRIAFI == packet.AFI_IP && t.NLRISAFI == packet.SAFI_UNICAST && t.NexthopAFI == packet.AFI_IP6
}

func capabilities(m *packet.BGPOpen) (all []packet.ParameterCapabilityInterface) {
	for _, parameter := range m.OptParams {
		if p, ok := parameter.(*packet.OptionParameterCapability); ok {
			all = append(all, p.Capability...)
		}
	}
	return all
}

var errFamily = errors.New("the peer has not enabled this family for the node")

// nextHops returns the next hop for routes of a family, and on an unnumbered link the link-local one after it.
func (t *terms) nextHops(ipv6 bool) ([]netip.Addr, error) {
	switch {
	case !slices.Contains(t.families, familyOf(ipv6)):
		return nil, errFamily
	case (ipv6 || t.ipv6Hops) && t.local.Is6() && t.local.IsLinkLocalUnicast():
		return []netip.Addr{cmp.Or(t.hop6, t.local), t.local}, nil
	case (ipv6 || t.ipv6Hops) && t.hop6.IsValid():
		return []netip.Addr{t.hop6}, nil
	case !ipv6 && t.hop4.IsValid():
		return []netip.Addr{t.hop4}, nil
	}
	return nil, fmt.Errorf("the link with %s has no address of this family to be the next hop", t.local)
}
