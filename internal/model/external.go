package model

import (
	"net/netip"
	"time"
)

// IsAllowedUpstreamAddr reports whether the proxies connect to an address that an Ingress or a Service has chosen by a
// name. They do not if only the machine itself may reach it: its loopback, its link, and the metadata service of its
// cloud.
func IsAllowedUpstreamAddr(a netip.Addr) bool {
	if !a.IsValid() || a.Zone() != "" {
		return false
	}

	b := a.As16()
	a = a.Unmap()
	switch {
	case !a.IsGlobalUnicast(), PrefixesContain(hostOnlyPrefixes, a):
		return false
	case PrefixesContain(nat64Prefixes, a):
		return IsAllowedUpstreamAddr(netip.AddrFrom4([4]byte(b[12:])))
	case PrefixesContain(sixToFourPrefixes, a):
		return IsAllowedUpstreamAddr(netip.AddrFrom4([4]byte(b[2:6])))
	}
	return true
}

var (
	hostOnlyPrefixes  = mustParsePrefixes("0.0.0.0/8", "::/96", "100.100.100.200/32", "fd00:ec2::/32", "fd20:ce::254/128")
	nat64Prefixes     = mustParsePrefixes("64:ff9b::/96", "64:ff9b:1::/48", "::ffff:0:0:0/96")
	sixToFourPrefixes = mustParsePrefixes("2002::/16")
)

func mustParsePrefixes(texts ...string) (prefixes []netip.Prefix) {
	for _, text := range texts {
		prefixes = append(prefixes, netip.MustParsePrefix(text))
	}
	return prefixes
}

// AuthCache says for how long the answers of the server of auth-url are used again, and for which requests.
type AuthCache struct {
	Key  Template // requests for the same host and rule get the same answer if this is the same
	TTLs []StatusTTL
}

// StatusTTL is how long an answer with a status stays valid.
type StatusTTL struct {
	Status int // 0: any
	TTL    time.Duration
}

// TTL returns how long an answer stays valid unless it says so itself; 0 if it is not kept.
func (c *AuthCache) TTL(status int) time.Duration {
	for _, t := range c.TTLs {
		if t.Status == status || t.Status == 0 {
			return t.TTL
		}
	}
	return 0
}
