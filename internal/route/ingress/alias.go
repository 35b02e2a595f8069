package ingress

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// findAliasOwner returns the Ingress whose server-alias annotation makes this host an alias. It returns nil if the host has
// rules of its own, or is a redirect. Among several candidates, it picks the one whose main host nginx reads first.
func findAliasOwner(key string, ingresses []*model.Ingress) *model.Ingress {
	var owner *model.Ingress
	for _, ing := range ingresses {
		for _, rule := range ing.Rules {
			if hostKey(rule.Host) != key {
				continue
			}
			if !rule.Alias || rule.RedirectTo != "" {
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
		if rule.Alias && rule.RedirectTo == "" {
			keys = append(keys, hostKey(rule.Host))
		}
	}
	if len(keys) > 0 && hostKey(ing.AliasedHost()) != key {
		return nil
	}
	return keys
}

// addAlias makes h an alias of the main host of owner, the Ingress with the server-alias annotation. The alias gets the
// rules of all Ingresses of the main host, including their access control. If owner may not use the main host, the
// alias gets only the rules of owner's namespace.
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

	// Compile the main host once more, and take over its rules.
	main := newHostBuilder(mainKey)
	main.variant = h.variant
	main.addIngresses(mainIngresses, ingressesForHost) // does not recurse further: the main host is never an alias

	h.hasRules = true
	h.ruleSet = main.ruleSet
	h.needsNativeVariant = main.needsNativeVariant
	for _, r := range h.allRules() {
		r.MainHost = main.hostname
	}

	// Every Ingress may supply a certificate for the alias, but only owner decides which host it stands for.
	for _, ing := range ingresses {
		h.addCertificate(ing)
		if hasRulesForHost(ing, h.key) && ing.AliasedHost() != owner.AliasedHost() {
			h.addFinding(ing.Name, model.HostTaken.Findingf("the alias %s has no effect, because Ingress %s gives it to %s",
				h.hostname, owner.Name, main.describeHost()))
		}
	}

	// Without a certificate of its own, the alias uses that of the main host, if it covers the alias.
	if main.certificates != nil && main.certificates.Certificate != nil && main.certificates.Certificate.Covers(h.hostname) {
		h.certificates = cmp.Or(h.certificates, main.certificates)
	}
}

// mayAliasAllRules reports whether an alias of owner may expose the main host's rules from all namespaces.
func mayAliasAllRules(owner *model.Ingress, mainKey string, mainIngresses []*model.Ingress) bool {
	if mainKey == "" && !owner.SharesHosts {
		return false
	}
	allowed := newHostBuilder(mainKey).filterByHostOwner(mainIngresses)
	return slices.Contains(allowed, owner)
}
