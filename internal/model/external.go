package model

import (
	"net/netip"
	"time"
)

// IsAllowedUpstreamAddr reports whether the proxy may connect to addr, the result of resolving a hostname in an Ingress
// or a Service. It rejects loopback, link-local and cloud metadata addresses.
func IsAllowedUpstreamAddr(addr netip.Addr) bool {
	if !addr.IsValid() || addr.Zone() != "" {
		return false
	}

	octets := addr.As16()
	addr = addr.Unmap()
	switch {
	case !addr.IsGlobalUnicast(), PrefixesContain(hostOnlyPrefixes, addr):
		return false
	case PrefixesContain(nat64Prefixes, addr):
		return IsAllowedUpstreamAddr(netip.AddrFrom4([4]byte(octets[12:]))) // the last four bytes are an IPv4 address
	case PrefixesContain(sixToFourPrefixes, addr):
		return IsAllowedUpstreamAddr(netip.AddrFrom4([4]byte(octets[2:6]))) // an IPv4 address follows the 2002: prefix
	}
	return true
}

var (
	// hostOnlyPrefixes count as global unicast, but lead to the machine itself or to a cloud metadata service.
	hostOnlyPrefixes = mustParsePrefixes("0.0.0.0/8", "::/96", "100.100.100.200/32", "fd00:ec2::/32", "fd20:ce::254/128")

	// Addresses in nat64Prefixes and sixToFourPrefixes embed an IPv4 address, which must be checked too.
	nat64Prefixes     = mustParsePrefixes("64:ff9b::/96", "64:ff9b:1::/48", "::ffff:0:0:0/96")
	sixToFourPrefixes = mustParsePrefixes("2002::/16")
)

func mustParsePrefixes(texts ...string) (prefixes []netip.Prefix) {
	for _, text := range texts {
		prefixes = append(prefixes, netip.MustParsePrefix(text))
	}
	return prefixes
}

// AuthCache configures the caching of responses from an external authentication server (auth-url).
type AuthCache struct {
	Key  Template // the cache key, within one host and rule
	TTLs []StatusTTL
}

// StatusTTL says how long responses with a given HTTP status are cached.
type StatusTTL struct {
	Status int // 0 matches any status
	TTL    time.Duration
}

// TTL returns how long to cache a response with the given status, unless the response sets its own lifetime. It returns
// 0 if the response must not be cached.
func (c *AuthCache) TTL(status int) time.Duration {
	for _, t := range c.TTLs {
		if t.Status == status || t.Status == 0 {
			return t.TTL
		}
	}
	return 0
}
