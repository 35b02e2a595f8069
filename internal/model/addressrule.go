package model

import (
	"net/netip"
	"slices"
)

// AddressRule is nginx's "allow" or "deny". The first rule with the client's address counts.
type AddressRule struct {
	Allow bool
	Range netip.Prefix // the zero value: all addresses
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

// DeniesAddress reports whether rules keep a client out. An address that is not valid passes no "deny".
func DeniesAddress(rules []AddressRule, client netip.Addr) bool {
	for _, r := range rules {
		if !r.Range.IsValid() || r.Range.Contains(client) || (!client.IsValid() && !r.Allow) {
			return !r.Allow
		}
	}
	return false
}

// WithAddressRules returns a copy of a, which may be nil, with rules behind its own lists. As in nginx, they have no
// effect behind a list of allowed addresses.
func (a *AccessControl) WithAddressRules(rules []AddressRule) *AccessControl {
	if len(rules) == 0 || (a != nil && len(a.Allow) > 0) {
		return a
	}

	var out AccessControl
	if a != nil {
		out = *a
	}

	out.Deny = slices.Clone(out.Deny)
	everybody := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	var allowed []netip.Prefix
	for _, r := range rules {
		switch {
		case r.Range.IsValid() && r.Allow:
			allowed = append(allowed, r.Range)
			continue
		case r.Range.IsValid():
			out.Deny = appendPrefixExcept(out.Deny, r.Range, allowed)
			continue
		case r.Allow && out.SatisfyAny:
			out.Allow = everybody
		case r.Allow:
		case len(allowed) == 0:
			out.Deny = everybody
		default:
			out.Allow = allowed
		}
		break
	}

	if len(out.Allow)+len(out.Deny) == 0 {
		return a
	}
	return &out
}

// appendPrefixExcept appends the parts of a range that lie in none of the holes. In a very long list, it appends more.
func appendPrefixExcept(all []netip.Prefix, whole netip.Prefix, holes []netip.Prefix) []netip.Prefix {
	const longest = 10_000
	var inside []netip.Prefix
	for _, hole := range holes {
		if hole.Overlaps(whole) {
			if hole.Bits() <= whole.Bits() {
				return all
			}
			inside = append(inside, hole)
		}
	}

	if len(inside) == 0 || len(all) > longest {
		return append(all, whole)
	}

	bits := whole.Bits()
	upper := whole.Addr().AsSlice()
	upper[bits/8] |= 0x80 >> (bits % 8)
	second, _ := netip.AddrFromSlice(upper) // it has the length of an address
	all = appendPrefixExcept(all, netip.PrefixFrom(whole.Addr(), bits+1), inside)
	return appendPrefixExcept(all, netip.PrefixFrom(second, bits+1), inside)
}
