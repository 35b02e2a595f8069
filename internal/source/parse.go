package source

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	netutils "k8s.io/utils/net"

	"minato/internal/model"
)

// parseAddr reads an address in the forms that old API servers accepted: with leading zeros, and with spaces around it.
func parseAddr(s string) (netip.Addr, bool) {
	a, ok := netip.AddrFromSlice(netutils.ParseIPSloppy(strings.TrimSpace(s)))
	return a.Unmap(), ok
}

// parsePrefix reads an address range in the same way, and clears the bits after the prefix length. masked reports
// whether there were any.
func parsePrefix(s string) (p netip.Prefix, masked, ok bool) {
	ip, ipnet, err := netutils.ParseCIDRSloppy(strings.TrimSpace(s))
	if err != nil {
		return netip.Prefix{}, false, false
	}
	a, _ := netip.AddrFromSlice(ipnet.IP)
	bits, _ := ipnet.Mask.Size()
	return netip.PrefixFrom(a.Unmap(), bits), !ip.Equal(ipnet.IP), true
}

// ParseProtocol reads a protocol name; TCP is the default of the API.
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

// unusableAddrReason says why an address cannot be an external frontend, in the words of the API's validation; empty when it can.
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
