package manifest

import (
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	netutils "k8s.io/utils/net"
)

// The functions in this file are the API's rules for addresses and ranges. Each returns its complaints.

func validateIP(s string) []string {
	if _, err := netip.ParseAddr(s); err != nil {
		return []string{"must be an IP address"}
	}
	return nil
}

// validateRoutableIP accepts the addresses that endpoints and externalIPs may have.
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

// validateCIDR accepts 10.0.0.1/8 too, as an API without the feature gate StrictIPCIDRValidation does.
func validateCIDR(s string) []string {
	if _, _, err := netutils.ParseCIDRSloppy(s); err != nil {
		return []string{"must be an address range such as 10.0.0.0/8"}
	}
	return nil
}

// subnetValidator accepts a part of another range. An invalid outer range has its own complaint.
func subnetValidator(outer string) func(string) []string {
	return func(s string) []string {
		whole, _ := netip.ParsePrefix(outer)
		if part, err := netip.ParsePrefix(s); err == nil && whole.IsValid() &&
			(!whole.Contains(part.Addr()) || part.Bits() <= whole.Bits()) {
			return []string{"must be a smaller range within " + outer}
		}
		return validateCIDR(s)
	}
}
