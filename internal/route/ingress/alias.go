package ingress

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// findAliasOwner returns the Ingress whose server-alias annotation lists this host. It returns nil if the host has
// rules of its own, or is a "www." redirect. If several Ingresses list the host, it picks the one whose server block
// nginx would read first.
func findAliasOwner(key string, ingresses []*model.Ingress) *model.Ingress {
	var owner *model.Ingress
	for _, ing := range ingresses {
		for _, rule := range ing.Rules {
			if hostKey(rule.Host) != key {
				continue
			}
			if !rule.IsAlias || rule.RedirectTo != "" {
				return nil
			}
			if owner == nil || isServerNameBefore(ing.AliasedHost(), owner.AliasedHost()) {
				owner = ing
			}
		}
	}
	return owner
}

// isServerNameBefore reports whether nginx reads the server block of host a before the block of host b.
func isServerNameBefore(a, b string) bool { return a != b && model.CompareServerNames(a, b) < 0 }

// aliasKeys returns the keys of the aliases that an Ingress defines for the host with this key.
func aliasKeys(ing *model.Ingress, key string) []string {
	var keys []string
	for _, rule := range ing.Rules {
		if rule.IsAlias && rule.RedirectTo == "" {
			keys = append(keys, hostKey(rule.Host))
		}
	}
	if len(keys) > 0 && hostKey(ing.AliasedHost()) != key {
		return nil
	}
	return keys
}

// addAlias makes h an alias of another host, the main host. owner is the Ingress with the server-alias annotation. The
// alias gets the rules and access control of all Ingresses for the main host. If another namespace owns the main host,
// the alias gets only the rules from owner's namespace.
func (h *hostBuilder) addAlias(
	owner *model.Ingress, ingresses []*model.Ingress, ingressesForHost func(key string) []*model.Ingress,
) {
	mainKey := hostKey(owner.AliasedHost())
	mainIngresses := ingressesForHost(mainKey)
	if !mayAliasAllRules(owner, mainKey, mainIngresses) {
		mainIngresses = slices.DeleteFunc(slices.Clone(mainIngresses), func(ing *model.Ingress) bool {
			return ing.Name.Namespace != owner.Name.Namespace
		})
	}

	// Compile the main host again, and copy its rules to the alias.
	main := newHostBuilder(mainKey)
	main.variant = h.variant
	main.addIngresses(mainIngresses, ingressesForHost) // does not recurse further: the main host is never an alias

	h.hasRules = true
	h.ruleSet = main.ruleSet
	h.needsNativeVariant = main.needsNativeVariant
	for _, r := range h.allRules() {
		r.MainHost = main.hostname
	}

	// Any Ingress may supply a certificate for the alias. But if an Ingress uses the alias for a different main host than
	// owner does, tell it that its alias has no effect.
	for _, ing := range ingresses {
		h.addCertificate(ing)
		if hasRulesForHost(ing, h.key) && ing.AliasedHost() != owner.AliasedHost() {
			h.addFinding(ing.Name, model.HostTaken.Findingf("the alias %s has no effect, because Ingress %s gives it to %s",
				h.hostname, owner.Name, main.describeHost()))
		}
	}

	// Without a certificate of its own, the alias uses that of the main host, if it covers the alias.
	if main.certificates != nil && main.certificates.Certificate != nil &&
		main.certificates.Certificate.Covers(h.hostname) {
		h.certificates = cmp.Or(h.certificates, main.certificates)
	}
}

// mayAliasAllRules reports whether the server-alias of the Ingress owner may serve the rules that other namespaces have
// for the main host.
func mayAliasAllRules(owner *model.Ingress, mainKey string, mainIngresses []*model.Ingress) bool {
	if mainKey == "" && !owner.SharesHosts {
		return false
	}
	allowed := newHostBuilder(mainKey).filterByHostOwner(mainIngresses)
	return slices.Contains(allowed, owner)
}
