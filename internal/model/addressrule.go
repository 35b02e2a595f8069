package model

import (
	"net/netip"
	"slices"
)

// AddressRule is an nginx "allow" or "deny" directive. The first rule that matches the client's address decides.
type AddressRule struct {
	Allow bool
	Range netip.Prefix // the zero value matches all addresses
}

func (r AddressRule) String() string {
	action, clients := "deny ", "all"
	if r.Allow {
		action = "allow "
	}
	if r.Range.IsValid() {
		clients = r.Range.String()
	}
	return action + clients
}

// DeniesAddress reports whether the rules reject a client. An invalid client address matches every "deny" rule.
func DeniesAddress(rules []AddressRule, client netip.Addr) bool {
	for _, rule := range rules {
		matches := !rule.Range.IsValid() || rule.Range.Contains(client)
		failsClosed := !client.IsValid() && !rule.Allow
		if matches || failsClosed {
			return !rule.Allow
		}
	}
	return false
}

// WithAddressRules returns a copy of a with nginx's allow and deny rules added to its lists. If a already has an
// allowlist, clients must pass both that list and the rules. a may be nil.
func (a *AccessControl) WithAddressRules(rules []AddressRule) *AccessControl {
	if len(rules) == 0 {
		return a
	}

	var merged AccessControl
	if a != nil {
		merged = *a
	}
	merged.Deny = slices.Clone(merged.Deny)

	// In nginx, the first matching rule wins, but in AccessControl, Deny always wins. So each denied range must leave out
	// the ranges that earlier rules have allowed.
	var allowed []netip.Prefix
	for _, rule := range rules {
		// A rule without a range is "allow all" or "deny all".
		if !rule.Range.IsValid() {
			merged.applyCatchAllRule(rule, allowed)
			break // later rules can never match
		}
		if rule.Allow {
			allowed = append(allowed, rule.Range)
		} else {
			merged.Deny = appendPrefixExcept(merged.Deny, rule.Range, allowed)
		}
	}

	if len(merged.Allow)+len(merged.Deny) == 0 {
		return a
	}
	return &merged
}

// applyCatchAllRule applies an "allow all" or "deny all" rule. allowed holds the ranges of the "allow" rules before it.
func (a *AccessControl) applyCatchAllRule(rule AddressRule, allowed []netip.Prefix) {
	allAddrs := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	switch {
	case len(a.Allow) > 0 && rule.Allow:
		// The existing allowlist decides.
	case len(a.Allow) > 0:
		for _, prefix := range a.Allow {
			a.Deny = appendPrefixExcept(a.Deny, prefix, allowed)
		}
	case rule.Allow && a.SatisfyAny:
		a.Allow = allAddrs // with "satisfy any", an allowed address also skips authentication
	case rule.Allow:
		// An empty allowlist already admits every address.
	case len(allowed) == 0:
		a.Deny = allAddrs // "deny all" without exceptions
	default:
		a.Allow = allowed // "deny all" except for the ranges allowed before
	}
}

// appendPrefixExcept subtracts the ranges in holes from prefix, and appends the remaining ranges to dst. To limit the
// size of dst, it stops subtracting once dst has more than 10,000 entries.
func appendPrefixExcept(dst []netip.Prefix, prefix netip.Prefix, holes []netip.Prefix) []netip.Prefix {
	const maxPrefixes = 10_000

	var innerHoles []netip.Prefix
	for _, hole := range holes {
		if !hole.Overlaps(prefix) {
			continue
		}
		if hole.Bits() <= prefix.Bits() {
			return dst // the hole covers the whole prefix
		}
		innerHoles = append(innerHoles, hole)
	}
	if len(innerHoles) == 0 || len(dst) > maxPrefixes {
		return append(dst, prefix)
	}

	// Split the prefix in half, and handle each half separately. The upper half has the first host bit set.
	bits := prefix.Bits()
	upperBytes := prefix.Addr().AsSlice()
	upperBytes[bits/8] |= 0x80 >> (bits % 8)
	upperAddr, _ := netip.AddrFromSlice(upperBytes)

	dst = appendPrefixExcept(dst, netip.PrefixFrom(prefix.Addr(), bits+1), innerHoles)
	return appendPrefixExcept(dst, netip.PrefixFrom(upperAddr, bits+1), innerHoles)
}
