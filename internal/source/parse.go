package source

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	netutils "k8s.io/utils/net"

	"minato/internal/model"
)

// parseAddr parses an IP address as leniently as old API servers did: it accepts leading zeros and surrounding spaces.
func parseAddr(s string) (netip.Addr, bool) {
	ip := netutils.ParseIPSloppy(strings.TrimSpace(s))
	addr, ok := netip.AddrFromSlice(ip)
	return addr.Unmap(), ok
}

// parsePrefix parses a CIDR as leniently as parseAddr, and clears its host bits. hadHostBits reports whether any of
// them were set.
func parsePrefix(s string) (prefix netip.Prefix, hadHostBits, ok bool) {
	ip, ipnet, err := netutils.ParseCIDRSloppy(strings.TrimSpace(s))
	if err != nil {
		return netip.Prefix{}, false, false
	}

	addr, _ := netip.AddrFromSlice(ipnet.IP)
	bits, _ := ipnet.Mask.Size()
	return netip.PrefixFrom(addr.Unmap(), bits), !ip.Equal(ipnet.IP), true
}

// ParseProtocol converts a protocol name, and reports whether it is known. An empty name means TCP, as in the API.
func ParseProtocol(p corev1.Protocol) (model.Protocol, bool) {
	switch p {
	case corev1.ProtocolTCP, "":
		return model.TCP, true
	case corev1.ProtocolUDP:
		return model.UDP, true
	case corev1.ProtocolSCTP:
		return model.SCTP, true
	}
	return 0, false
}

// unusableAddrReason says why an address cannot be an external frontend, or returns "" if it can. It uses the same
// terms as the API server's validation.
func unusableAddrReason(a netip.Addr) string {
	switch {
	case a.IsUnspecified():
		return "unspecified"
	case a.IsLoopback():
		return "loopback"
	case a.IsLinkLocalUnicast(), a.IsLinkLocalMulticast():
		return "link-local"
	}
	return ""
}
