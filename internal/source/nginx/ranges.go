package nginx

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// chooseName returns which of two names of an annotation counts. As in ingress-nginx, the old one counts only if it has a
// value and the new one has none.
func (r *reader) chooseName(name, old string) string {
	value, oldValue := r.getRaw(name), r.getRaw(old)
	switch {
	case oldValue == "":
	case value == "":
		return old
	case value != oldValue:
		r.reportHint(old, "it has no effect beside %s", name)
	}
	return name
}

// readSourceRanges reads a list that keeps clients out. If it is set but empty or invalid, the Ingress is closed.
func (r *reader) readSourceRanges(name string) []netip.Prefix {
	if _, set := r.annotations[AnnotationPrefix+name]; !set {
		return nil
	}
	all, err := ParseRanges(r.getRaw(name))
	if err != nil {
		r.failClosed(name, "%v", err)
	}
	return all
}

// ParseRanges reads addresses and ranges with commas between them. As in ingress-nginx, no part may be empty.
func ParseRanges(list string) (all []netip.Prefix, err error) {
	if strings.Trim(list, ", \t\r\n") == "" {
		return nil, errors.New("it has no address")
	}

	for part := range strings.SplitSeq(list, ",") {
		part = strings.TrimSpace(part)
		if part == "" {
			return nil, errors.New("it has a comma too many")
		}

		// Package net reads them, because it turns "::ffff:10.0.0.0/104" into the range of IPv4 that ingress-nginx uses.
		text := ""
		if _, network, err := net.ParseCIDR(part); err == nil {
			text = network.String()
		} else if a, ok := netip.AddrFromSlice(net.ParseIP(part)); ok {
			text = netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen()).String()
		}

		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("%.50q is not an address or a range like 10.0.0.0/8", part)
		}
		all = append(all, p)
	}
	return all, nil
}
