package manifest

import (
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	netutils "k8s.io/utils/net"
)

// The functions in this file implement the API server's validation of IP addresses and CIDRs. Each validator returns
// its error messages, or nil for a valid value.

func validateIP(s string) []string {
	if _, err := netip.ParseAddr(s); err != nil {
		return []string{"must be an IP address"}
	}
	return nil
}

// validateRoutableIP checks that s is an address that is allowed in endpoints and externalIPs.
func validateRoutableIP(s string) []string {
	a, _ := netip.ParseAddr(s) // validateIP reports the error
	if a.IsUnspecified() || a.IsLoopback() || a.IsLinkLocalUnicast() || a.IsLinkLocalMulticast() {
		return []string{"must not be a loopback, link-local or unspecified address"}
	}
	return validateIP(s)
}

func routableIPValidator(family corev1.IPFamily) func(string) []string {
	return func(s string) []string {
		if validateIP(s) == nil && familyOf(s) != family {
			return []string{fmt.Sprintf("must be an %s address", family)}
		}
		return validateRoutableIP(s)
	}
}

// validateCIDR checks that s is a CIDR. It allows host bits, as in 10.0.0.1/8, like an API server without the
// StrictIPCIDRValidation feature gate.
func validateCIDR(s string) []string {
	if _, _, err := netutils.ParseCIDRSloppy(s); err != nil {
		return []string{"must be an address range such as 10.0.0.0/8"}
	}
	return nil
}

// subnetValidator returns a validator that requires a strict subnet of outer. An invalid outer CIDR is ignored here,
// because it is reported separately.
func subnetValidator(outer string) func(string) []string {
	return func(s string) []string {
		whole, _ := netip.ParsePrefix(outer)
		part, err := netip.ParsePrefix(s)
		isSubnet := whole.Contains(part.Addr()) && part.Bits() > whole.Bits()
		if err == nil && whole.IsValid() && !isSubnet {
			return []string{"must be a smaller range within " + outer}
		}
		return validateCIDR(s)
	}
}
