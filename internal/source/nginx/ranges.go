package nginx

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// chooseAnnotationName picks the new or the old name of an annotation that ingress-nginx has renamed. It returns
// oldName only if the Ingress sets oldName and not name.
func (r *reader) chooseAnnotationName(name, oldName string) string {
	value := r.getRaw(name)
	oldValue := r.getRaw(oldName)
	if oldValue == "" {
		return name
	}
	if value == "" {
		return oldName
	}

	if value != oldValue {
		r.reportHint(oldName, "it has no effect beside %s", name)
	}
	return name
}

// readSourceRanges reads an allowlist or denylist. If it is set but empty or invalid, the Ingress fails closed.
func (r *reader) readSourceRanges(name string) []netip.Prefix {
	if _, isSet := r.annotations[AnnotationPrefix+name]; !isSet {
		return nil
	}

	ranges, err := ParseRanges(r.getRaw(name))
	if err != nil {
		r.failClosed(name, "%v", err)
	}
	return ranges
}

// ParseRanges parses a comma-separated list of IP addresses and CIDRs. As in ingress-nginx, no entry may be empty.
func ParseRanges(list string) (ranges []netip.Prefix, err error) {
	if strings.Trim(list, ", \t\r\n") == "" {
		return nil, errors.New("it has no address")
	}

	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSpace(entry)
		if entry == "" {
			return nil, errors.New("it has a comma too many")
		}

		// Normalize with package net, which turns "::ffff:10.0.0.0/104" into an IPv4 range, as ingress-nginx does.
		var cidr string
		if _, network, err := net.ParseCIDR(entry); err == nil {
			cidr = network.String()
		} else if addr, ok := netip.AddrFromSlice(net.ParseIP(entry)); ok {
			addr = addr.Unmap()
			cidr = netip.PrefixFrom(addr, addr.BitLen()).String()
		}

		// If entry is neither a CIDR nor an IP address, cidr is empty and ParsePrefix fails.
		prefix, err := netip.ParsePrefix(cidr)
		if err != nil {
			return nil, fmt.Errorf("%.50q is not an address or a range like 10.0.0.0/8", entry)
		}
		ranges = append(ranges, prefix)
	}
	return ranges, nil
}
