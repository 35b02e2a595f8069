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

// restartTimeSeconds is the graceful restart time: how long a peer keeps the node's routes after the session has ended
// without a NOTIFICATION. The value is the same as FRR's.
const restartTimeSeconds = 120

// sessionParams holds the parameters that were negotiated for one connection.
type sessionParams struct {
	peerPath
	localASN        uint32
	ibgp            bool
	fourOctetASNs   bool            // the peer supports 4-octet AS numbers (RFC 6793)
	families        []packet.Family // the address families that both sides have enabled
	extendedNextHop bool            // IPv4 routes may have IPv6 next hops (RFC 8950)
	gracefulRestart bool
	holdTime        time.Duration
	keepalive       time.Duration
}

// wantsExtendedNextHop reports whether IPv4 routes should use IPv6 next hops (RFC 8950). That is the case for
// unnumbered sessions, and if there is no IPv4 next hop.
func wantsExtendedNextHop(settings *model.BGPSession, path peerPath) bool {
	carriesIPv4 := settings.CarriesFamily(false)
	return carriesIPv4 && (settings.Interface != "" || !path.nextHop4.IsValid())
}

// newOpenMessage builds the OPEN message for a session. restarted is the Restart State flag for graceful restart, and
// is true until the session has been established once.
func newOpenMessage(settings *model.BGPSession, path peerPath, restarted bool) (*packet.BGPMessage, error) {
	caps := []packet.ParameterCapabilityInterface{
		packet.NewCapRouteRefresh(),
		packet.NewCapFourOctetASNumber(settings.LocalASN),
	}

	// Sessions open only after the node's rules are in the kernel, so the forwarding state always counts as preserved.
	const forwardingPreserved = true
	var restartFamilies []*packet.CapGracefulRestartTuple
	for _, ipv6 := range []bool{false, true} {
		if settings.CarriesFamily(ipv6) {
			family := familyOf(ipv6)
			caps = append(caps, packet.NewCapMultiProtocol(family))
			restartFamilies = append(restartFamilies, packet.NewCapGracefulRestartTuple(family, forwardingPreserved))
		}
	}

	if settings.GracefulRestart {
		const gracefulNotification = false
		caps = append(caps, packet.NewCapGracefulRestart(restarted, gracefulNotification, restartTimeSeconds,
			restartFamilies))
	}
	if wantsExtendedNextHop(settings, path) {
		ipv4ViaIPv6 := packet.NewCapExtendedNexthopTuple(packet.RF_IPv4_UC, packet.AFI_IP6)
		caps = append(caps, packet.NewCapExtendedNexthop([]*packet.CapExtendedNexthopTuple{ipv4ViaIPv6}))
	}

	options := []packet.OptionParameterInterface{packet.NewOptionParameterCapability(caps)}
	return packet.NewBGPOpenMessage(twoOctetASN(settings.LocalASN), toSeconds(settings.HoldTime), path.routerID, options)
}

// toSeconds converts a duration to whole seconds, capped to fit the 16-bit hold time field.
func toSeconds(d time.Duration) uint16 { return uint16(min(d/time.Second, math.MaxUint16)) }

// negotiateParams validates the peer's OPEN message, and combines it with the local settings.
func negotiateParams(settings *model.BGPSession, path peerPath, peerOpen *packet.BGPOpen) (*sessionParams, error) {
	if err := validateOpen(settings, path, peerOpen); err != nil {
		return nil, err
	}

	holdSeconds := min(toSeconds(settings.HoldTime), peerOpen.HoldTime)
	params := &sessionParams{
		peerPath: path,
		localASN: settings.LocalASN,
		ibgp:     settings.IsIBGP(),
		holdTime: time.Duration(holdSeconds) * time.Second,
	}
	params.setKeepalive(settings.Keepalive)

	var peerFamilies []packet.Family
	for _, capability := range openCapabilities(peerOpen) {
		switch capability := capability.(type) {
		case *packet.CapMultiProtocol:
			peerFamilies = append(peerFamilies, capability.CapValue)
		case *packet.CapFourOctetASNumber:
			params.fourOctetASNs = true
		case *packet.CapGracefulRestart:
			params.gracefulRestart = settings.GracefulRestart
		case *packet.CapExtendedNexthop:
			if wantsExtendedNextHop(settings, path) && slices.ContainsFunc(capability.Tuples, isIPv6NextHopForIPv4) {
				params.extendedNextHop = true
			}
		}
	}
	if len(peerFamilies) == 0 {
		peerFamilies = append(peerFamilies, packet.RF_IPv4_UC) // the default (RFC 4760, 8)
	}

	for _, ipv6 := range []bool{false, true} {
		if settings.CarriesFamily(ipv6) && slices.Contains(peerFamilies, familyOf(ipv6)) {
			params.families = append(params.families, familyOf(ipv6))
		}
	}
	return params, nil
}

// validateOpen checks that the peer's OPEN message is well-formed and has the expected AS number.
func validateOpen(settings *model.BGPSession, path peerPath, peerOpen *packet.BGPOpen) error {
	// Passing 0 skips gobgp's check of the AS number. It is checked below, with more helpful messages.
	peerASN, err := packet.ValidateOpenMsg(peerOpen, 0, settings.LocalASN, path.routerID)
	if err != nil {
		return fmt.Errorf("the peer's OPEN message is not acceptable: %w", err)
	}

	badASNError := func(format string, asn uint32) error {
		text := fmt.Sprintf("the peer has the AS number %d, but "+format, peerASN, asn)
		return packet.NewMessageError(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_BAD_PEER_AS, nil, text)
	}
	switch {
	case settings.PeerASN != 0 && peerASN != settings.PeerASN:
		return badASNError("the BGPPeer expects %d", settings.PeerASN)
	case settings.PeerASN == 0 && (peerASN == settings.LocalASN || peerASN == 0):
		// PeerASN 0 means "dynamicASN: external", which accepts any AS number except the node's own.
		return badASNError("dynamicASN is external, and the node has %d", settings.LocalASN)
	}
	return nil
}

// setKeepalive sets the keepalive interval to wanted, capped at a third of the negotiated hold time. If wanted is 0, it
// uses a third of the hold time.
func (p *sessionParams) setKeepalive(wanted time.Duration) {
	p.keepalive = p.holdTime / 3
	if wanted > 0 {
		p.keepalive = min(wanted, p.keepalive)
	}
}

func isIPv6NextHopForIPv4(t *packet.CapExtendedNexthopTuple) bool {
	return t.NLRIAFI == packet.AFI_IP && t.NLRISAFI == packet.SAFI_UNICAST && t.NexthopAFI == packet.AFI_IP6
}

// openCapabilities returns all capabilities in an OPEN message.
func openCapabilities(open *packet.BGPOpen) []packet.ParameterCapabilityInterface {
	var caps []packet.ParameterCapabilityInterface
	for _, option := range open.OptParams {
		if param, ok := option.(*packet.OptionParameterCapability); ok {
			caps = append(caps, param.Capability...)
		}
	}
	return caps
}

var errFamilyNotEnabled = errors.New("the peer has not enabled this family for the node")

// nextHops returns the next hop for routes of one IP family. On an unnumbered link, the link-local address follows as a
// second next hop.
func (p *sessionParams) nextHops(ipv6 bool) ([]netip.Addr, error) {
	if !slices.Contains(p.families, familyOf(ipv6)) {
		return nil, errFamilyNotEnabled
	}

	// IPv4 routes may use an IPv6 next hop only if both sides have agreed to that (RFC 8950).
	allowsIPv6Hop := ipv6 || p.extendedNextHop
	switch {
	case allowsIPv6Hop && p.local.Is6() && p.local.IsLinkLocalUnicast():
		return []netip.Addr{cmp.Or(p.nextHop6, p.local), p.local}, nil
	case allowsIPv6Hop && p.nextHop6.IsValid():
		return []netip.Addr{p.nextHop6}, nil
	case !ipv6 && p.nextHop4.IsValid():
		return []netip.Addr{p.nextHop4}, nil
	}
	return nil, fmt.Errorf("the link with %s has no address of this family to be the next hop", p.local)
}
