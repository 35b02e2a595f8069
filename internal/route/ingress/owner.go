package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// filterByHostOwner returns the Ingresses that may use the host, and adds findings for the rest. A host belongs to the
// namespace that had rules for it first. Rules without a host are allowed in every namespace.
func (h *hostBuilder) filterByHostOwner(ingresses []*model.Ingress) []*model.Ingress {
	owner := findHostOwner(h.key, ingresses)
	if owner == nil {
		return ingresses
	}

	h.ownerNamespace = owner.Name.Namespace
	if h.key == "" {
		return ingresses
	}
	h.owner = owner.Name

	var allowed []*model.Ingress
	for _, ing := range ingresses {
		if ing.SharesHosts || ing.Name.Namespace == owner.Name.Namespace {
			allowed = append(allowed, ing)
			continue
		}

		if hasRulesForHost(ing, h.key) { // no finding if the Ingress lists the host only in spec.tls
			h.reportRejectedIngress(ing)
		}
		// A rejected Ingress may still use its wildcard certificate for the hosts of its own namespace.
		if strings.HasPrefix(h.hostname, "*") && !isCanary(ing) {
			h.addOtherNamespaceCertificate(ing)
		}
	}
	return allowed
}

// addOtherNamespaceCertificate keeps the certificate of an Ingress for a wildcard host that another namespace owns. The
// certificate still serves the matching hosts in the Ingress's own namespace.
func (h *hostBuilder) addOtherNamespaceCertificate(ing *model.Ingress) {
	scratch := &hostBuilder{key: h.key, hostReport: h.hostReport, certificates: h.otherNamespacesCertificates}
	scratch.addCertificate(ing)
	h.otherNamespacesCertificates = scratch.certificates
}

// findHostOwner returns the oldest Ingress with rules for a host, or nil if there is none. It ignores canaries. An
// Ingress that came after another namespace counts only if no other one is left, and an alias only after these.
func findHostOwner(key string, ingresses []*model.Ingress) *model.Ingress {
	host := patternForKey(key).Name
	var late, alias *model.Ingress
	for _, ing := range ingresses {
		switch {
		case isCanary(ing) || !hasRulesForHost(ing, key):
		case key != "" && !namesHostDirectly(ing, key):
			alias = cmp.Or(alias, ing)
		case ing.YieldsHost(host):
			late = cmp.Or(late, ing)
		default:
			return ing
		}
	}
	return cmp.Or(late, alias)
}

// LostHosts returns the sorted hosts in the rules of an Ingress that belong to another namespace.
func (c *Compiled) LostHosts(ing *model.Ingress) []string {
	return slices.DeleteFunc(ing.ClaimedHosts(), func(host string) bool {
		report, _ := c.reportsByHost.Get(hostKey(host))
		return report == nil || !slices.Contains(report.rejectedIngresses, ing.Name)
	})
}

// reportRejectedIngress adds findings for an Ingress that may not use the host, and for the host's owner. The owner is
// told only about the first such Ingress, because anybody can create many of them.
func (r *hostReport) reportRejectedIngress(ing *model.Ingress) {
	subject := "they have"
	if ing.RestrictsAccess() {
		subject = "they and their protection have"
	}
	if len(r.rejectedIngresses) == 0 {
		r.addFinding(r.owner, model.HostTaken.Findingf("Ingress %s of another namespace has rules for %s too; %s no "+
			"effect, because the host belongs to this namespace", ing.Name, r.describeHost(), subject))
	}

	r.rejectedIngresses = append(r.rejectedIngresses, ing.Name)
	r.addFinding(ing.Name, model.HostTaken.Findingf("this Ingress gets no requests for %s, which belongs to "+
		"namespace %s: Ingress %s had rules for it first; choose another host, or let namespaces share "+
		"hosts with --share-hosts", r.describeHost(), r.owner.Namespace, r.owner))
}

// classCertificate returns the default certificate of the host owner's class, or nil if there is none. If the host has
// no owner, it uses the class of the oldest Ingress.
func classCertificate(key string, ingresses []*model.Ingress) *model.Certificate {
	owner := cmp.Or(findHostOwner(key, ingresses), ingresses[0])
	if owner.TakenOverConfig == nil {
		return nil
	}
	return owner.TakenOverConfig.DefaultCertificate
}
