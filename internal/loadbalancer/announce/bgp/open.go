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

// restartTimeSeconds is how long a peer keeps the routes of a node whose session has ended without a word. It is FRR's.
const restartTimeSeconds = 120

// sessionParams are what both sides of a connection have agreed on.
type sessionParams struct {
	peerPath
	localASN            uint32
	ibgp                bool
	fourOctetASNs       bool
	families            []packet.Family
	extendedNextHop     bool // for IPv4 routes (RFC 8950)
	gracefulRestart     bool
	holdTime, keepalive time.Duration
}

// wantsExtendedNextHop reports whether IPv4 routes should have IPv6 next hops.
func wantsExtendedNextHop(s *model.BGPSession, p peerPath) bool {
	return s.CarriesFamily(false) && (s.Interface != "" || !p.nextHop4.IsValid())
}

// newOpenMessage returns the OPEN message. restarted says that this process has not had a session with the peer yet.
func newOpenMessage(s *model.BGPSession, p peerPath, restarted bool) (*packet.BGPMessage, error) {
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
		all = append(all, packet.NewCapGracefulRestart(restarted, false, restartTimeSeconds, preserved))
	}
	if wantsExtendedNextHop(s, p) {
		all = append(all, packet.NewCapExtendedNexthop([]*packet.CapExtendedNexthopTuple{
			packet.NewCapExtendedNexthopTuple(packet.RF_IPv4_UC, packet.AFI_IP6)}))
	}

	return packet.NewBGPOpenMessage(twoOctetASN(s.LocalASN), toSeconds(s.Hold), p.routerID,
		[]packet.OptionParameterInterface{packet.NewOptionParameterCapability(all)})
}

func toSeconds(d time.Duration) uint16 { return uint16(min(d/time.Second, math.MaxUint16)) }

// negotiateParams checks the OPEN message of the peer.
func negotiateParams(s *model.BGPSession, p peerPath, theirs *packet.BGPOpen) (*sessionParams, error) {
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

	t := &sessionParams{
		peerPath: p,
		localASN: s.LocalASN,
		ibgp:     s.IsIBGP(),
		holdTime: time.Duration(min(toSeconds(s.Hold), theirs.HoldTime)) * time.Second,
	}

	t.setKeepalive(s.Keepalive)
	var families []packet.Family
	for _, c := range openCapabilities(theirs) {
		switch c := c.(type) {
		case *packet.CapMultiProtocol:
			families = append(families, c.CapValue)
		case *packet.CapFourOctetASNumber:
			t.fourOctetASNs = true
		case *packet.CapGracefulRestart:
			t.gracefulRestart = s.GracefulRestart
		case *packet.CapExtendedNexthop:
			t.extendedNextHop = t.extendedNextHop || (wantsExtendedNextHop(s, p) && slices.ContainsFunc(c.Tuples, isIPv6NextHopForIPv4))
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
func (t *sessionParams) setKeepalive(wanted time.Duration) {
	t.keepalive = t.holdTime / 3
	if wanted > 0 {
		t.keepalive = min(wanted, t.keepalive)
	}
}

func isIPv6NextHopForIPv4(t *packet.CapExtendedNexthopTuple) bool {
	return t.NLRIAFI == packet.AFI_IP && t.NLRISAFI == packet.SAFI_UNICAST && t.NexthopAFI == packet.AFI_IP6
}

func openCapabilities(m *packet.BGPOpen) (all []packet.ParameterCapabilityInterface) {
	for _, parameter := range m.OptParams {
		if p, ok := parameter.(*packet.OptionParameterCapability); ok {
			all = append(all, p.Capability...)
		}
	}
	return all
}

var errFamilyNotEnabled = errors.New("the peer has not enabled this family for the node")

// nextHops returns the next hop for routes of a family, and on an unnumbered link the link-local one after it.
func (t *sessionParams) nextHops(ipv6 bool) ([]netip.Addr, error) {
	switch {
	case !slices.Contains(t.families, familyOf(ipv6)):
		return nil, errFamilyNotEnabled
	case (ipv6 || t.extendedNextHop) && t.local.Is6() && t.local.IsLinkLocalUnicast():
		return []netip.Addr{cmp.Or(t.nextHop6, t.local), t.local}, nil
	case (ipv6 || t.extendedNextHop) && t.nextHop6.IsValid():
		return []netip.Addr{t.nextHop6}, nil
	case !ipv6 && t.nextHop4.IsValid():
		return []netip.Addr{t.nextHop4}, nil
	}
	return nil, fmt.Errorf("the link with %s has no address of this family to be the next hop", t.local)
}
