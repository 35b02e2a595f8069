package facts

import (
	"net/netip"
	"slices"
)

// Protection describes what restricts the clients of a URL or of a Service port.
type Protection struct {
	Allowlist            []string // the admitted address ranges; empty admits all
	Denylist             []string // the refused address ranges
	Limits               Limits
	HasLogin             bool // clients need a password or a token
	HasClientCertificate bool // clients need a verified certificate
	SatisfyAny           bool // clients need only one of the allowlist and the login
	RedirectsToHTTPS     bool // plain requests never reach a backend
	// Unknown names the settings that are not in the files, and whose names do not tell their purpose.
	Unknown []string
	// Recognized names the settings that seem to restrict access, but that minato does not evaluate.
	Recognized []string
	// IsIncomplete is true if a setting has an unknown value, or refers to an object that is not in the files.
	IsIncomplete bool
}

// Limits says which limits apply.
type Limits struct{ Rate, Connections, BodySize Limit }

// Limit says whether a limit applies. A higher value is stricter.
type Limit uint8

// The values of Limit.
const (
	Unlimited    Limit = iota
	MayBeLimited       // by a default, or by a policy that minato does not evaluate
	Limited
)

// LimitedIf returns Limited if the condition holds, and otherwise Unlimited.
func LimitedIf(condition bool) Limit {
	if condition {
		return Limited
	}
	return Unlimited
}

// Add adds the restrictions of other to p.
func (p *Protection) Add(other Protection) {
	p.Allowlist = intersectAllowlists(p.Allowlist, other.Allowlist)
	p.Denylist = slices.Concat(p.Denylist, other.Denylist)
	p.Limits.Rate = max(p.Limits.Rate, other.Limits.Rate)
	p.Limits.Connections = max(p.Limits.Connections, other.Limits.Connections)
	p.Limits.BodySize = max(p.Limits.BodySize, other.Limits.BodySize)
	p.HasClientCertificate = p.HasClientCertificate || other.HasClientCertificate
	p.SatisfyAny = p.SatisfyAny || other.SatisfyAny
	p.RedirectsToHTTPS = p.RedirectsToHTTPS || other.RedirectsToHTTPS
	p.Unknown = slices.Concat(p.Unknown, other.Unknown)
	p.HasLogin = p.HasLogin || other.HasLogin
	p.Recognized = slices.Concat(p.Recognized, other.Recognized)
	p.IsIncomplete = p.IsIncomplete || other.IsIncomplete
}

// NoClients is the entry of an allowlist that admits nobody.
const NoClients = "0.0.0.0/32"

// intersectAllowlists returns the ranges that pass both lists. It keeps entries of unknown value, such as variables.
func intersectAllowlists(a, b []string) (both []string) {
	if len(a) == 0 || len(b) == 0 {
		return slices.Concat(a, b)
	}

	isUnknown := func(text string) bool { return !parseRange(text).IsValid() }
	for _, lists := range [][2][]string{{a, b}, {b, a}} {
		for _, text := range lists[0] {
			if isUnknown(text) || slices.ContainsFunc(lists[1], isUnknown) || AllowlistCovers(lists[1], text) {
				both = append(both, text)
			}
		}
	}
	if len(both) == 0 {
		return []string{NoClients}
	}
	return both
}

// AllowlistCovers reports whether the entries of an allowlist together admit a whole range.
func AllowlistCovers(allowlist []string, text string) bool {
	var ranges []netip.Prefix
	for _, entry := range allowlist {
		ranges = append(ranges, parseRange(entry))
	}
	return rangesCover(ranges, parseRange(text))
}

func rangesCover(ranges []netip.Prefix, inner netip.Prefix) bool {
	if !slices.ContainsFunc(ranges, inner.Overlaps) {
		return false
	}
	if slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Overlaps(inner) && r.Bits() <= inner.Bits() }) {
		return true
	}

	// Only smaller ranges overlap, so they must cover both halves.
	bytes := inner.Addr().AsSlice()
	bytes[inner.Bits()/8] |= 0x80 >> (inner.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes)
	return rangesCover(ranges, netip.PrefixFrom(inner.Addr(), inner.Bits()+1)) &&
		rangesCover(ranges, netip.PrefixFrom(upper, inner.Bits()+1))
}

// parseRange parses a range or a single address. The result is invalid for any other text.
func parseRange(text string) netip.Prefix {
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	prefix, _ := netip.ParsePrefix(text)
	return prefix.Masked()
}
