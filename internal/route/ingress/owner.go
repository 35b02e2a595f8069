package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// enforceOwnership returns the Ingresses that may use the host, of those that name it. A host belongs to the namespace of the
// oldest Ingress that has rules for it. Rules without a host belong to nobody: each one only adds its paths.
func enforceOwnership(h *hostBuilder, all []*model.Ingress) []*model.Ingress {
	owner := findHostOwner(h.key, all)
	if owner == nil {
		return all
	}

	h.ownerNamespace = owner.Name.Namespace
	if h.key == "" {
		return all
	}

	h.owner = owner.Name
	return slices.DeleteFunc(slices.Clone(all), func(i *model.Ingress) bool {
		if i.SharesHosts || i.Name.Namespace == owner.Name.Namespace {
			return false
		}
		if hasRulesForHost(i, h.key) { // an Ingress with TLS alone does not ask for requests
			h.reportRejected(i)
		}
		if strings.HasPrefix(h.hostname, "*") && i.Canary == nil {
			others := &hostBuilder{key: h.key, hostReport: h.hostReport, tls: h.otherNamespacesTLS}
			others.addTLS(i)
			h.otherNamespacesTLS = others.tls
		}
		return true
	})
}

// findHostOwner returns the oldest Ingress with rules for a host; nil if there is none. An alias counts only if no Ingress
// names the host itself.
func findHostOwner(key string, all []*model.Ingress) *model.Ingress {
	for _, alias := range []bool{false, true} {
		rule := func(r model.IngressRule) bool { return r.Alias == alias && hostKey(r.Host) == key }
		for _, i := range all {
			if i.Canary == nil && (slices.ContainsFunc(i.Rules, rule) || (key == "" && hasRulesForHost(i, key))) {
				return i
			}
		}
	}
	return nil
}

// reportRejected tells both sides that an Ingress cannot use the host. The owner is told only of the first one, because anybody
// can create many.
func (r *hostReport) reportRejected(other *model.Ingress) {
	i := other.Name
	what := "they have"
	if other.RestrictsAccess() {
		what = "they and their protection have"
	}
	if len(r.rejected) == 0 {
		r.addFinding(r.owner, model.HostTaken.Findingf("Ingress %s of another namespace has rules for %s too; %s no effect, "+
			"because the host belongs to this namespace", i, r.describeHost(), what))
	}

	r.rejected = append(r.rejected, i)
	r.addFinding(i, model.HostTaken.Findingf("this Ingress gets no requests for %s, which belongs to namespace %s: Ingress "+
		"%s is the oldest one with rules for it; choose another host, or let namespaces share hosts with --share-hosts",
		r.describeHost(),
		r.owner.Namespace, r.owner))
}

// classCertificate returns the default certificate of the class whose Ingress owns a host; nil if there is none.
func classCertificate(key string, all []*model.Ingress) *model.Certificate {
	if c := cmp.Or(findHostOwner(key, all), all[0]).TakenOverConfig; c != nil {
		return c.DefaultCertificate
	}
	return nil
}
