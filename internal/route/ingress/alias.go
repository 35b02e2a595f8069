package ingress

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// aliasOwner returns the Ingress whose annotation server-alias makes a host another name of one of its own. It returns nil
// if the host has rules of its own, or redirects. Of several, the one whose host nginx reads first counts.
func aliasOwner(key string, claims []*model.Ingress) (winner *model.Ingress) {
	for _, i := range claims {
		for _, r := range i.Rules {
			switch {
			case hostKey(r.Host) != key:
			case !r.Alias || r.RedirectTo != "":
				return nil
			case winner == nil || (i.AliasedHost() != winner.AliasedHost() &&
				model.CompareServerNames(i.AliasedHost(), winner.AliasedHost()) < 0):
				winner = i
			}
		}
	}
	return winner
}

// aliasKeys returns the keys of the aliases that an Ingress gives to a host.
func aliasKeys(i *model.Ingress, key string) (keys []string) {
	for _, r := range i.Rules {
		if r.Alias && r.RedirectTo == "" {
			keys = append(keys, hostKey(r.Host))
		}
	}
	if len(keys) > 0 && hostKey(i.AliasedHost()) != key {
		return nil
	}
	return keys
}

// addAlias gives h the rules of the host for which the Ingress by has made it an alias: those of all its Ingresses,
// with their protection. An Ingress that may not use that host gets only what its own namespace has there.
func (h *hostBuilder) addAlias(by *model.Ingress, claims []*model.Ingress, named func(string) []*model.Ingress) {
	mainKey := hostKey(by.AliasedHost())
	all := named(mainKey)
	if (mainKey == "" && !by.SharesHosts) || !slices.Contains(enforceOwnership(newHostBuilder(mainKey), all), by) {
		all = slices.DeleteFunc(slices.Clone(all), func(i *model.Ingress) bool {
			return i.Name.Namespace != by.Name.Namespace
		})
	}

	main := newHostBuilder(mainKey)
	main.variant = h.variant
	main.addIngresses(all, named) // it has rules of its own, so it is no alias
	h.hasRules, h.ruleSet, h.needsNativeVariant = true, main.ruleSet, main.needsNativeVariant
	for _, r := range h.allRules() {
		r.MainHost = main.hostname
	}

	for _, i := range claims {
		h.addTLS(i)
		if hasRulesForHost(i, h.key) && i.AliasedHost() != by.AliasedHost() {
			h.addFinding(i.Name, model.HostTaken.Findingf("the alias %s has no effect, because Ingress %s gives it to %s", h.hostname,
				by.Name, main.describeHost()))
		}
	}

	if t := main.tls; t != nil && t.Certificate != nil && t.Certificate.Covers(h.hostname) {
		h.tls = cmp.Or(h.tls, t)
	}
}
