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

// WithAddressRules returns a copy of a that also applies nginx's allow and deny rules, after its own allowlist and
// denylist. As in nginx, the rules have no effect if a already has an allowlist. a may be nil.
func (a *AccessControl) WithAddressRules(rules []AddressRule) *AccessControl {
	if len(rules) == 0 || (a != nil && len(a.Allow) > 0) {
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

	// If the rules have added no range, keep a as it is, even if it is nil.
	if len(merged.Allow)+len(merged.Deny) == 0 {
		return a
	}
	return &merged
}

// applyCatchAllRule applies an "allow all" or "deny all" rule. allowed holds the ranges of the "allow" rules before it.
func (a *AccessControl) applyCatchAllRule(rule AddressRule, allowed []netip.Prefix) {
	allAddrs := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	switch {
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

// appendPrefixExcept appends prefixes to dst that cover all of prefix except the holes. Once dst is very long, it gives
// up on the holes and appends the remaining prefixes whole.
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
	upperAddr, _ := netip.AddrFromSlice(upperBytes) // cannot fail: the bytes come from an address

	dst = appendPrefixExcept(dst, netip.PrefixFrom(prefix.Addr(), bits+1), innerHoles)
	return appendPrefixExcept(dst, netip.PrefixFrom(upperAddr, bits+1), innerHoles)
}
