package dns

import (
	"net/netip"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// Miss is the form of a cluster name that does not exist. It is a clue to the name that the client looks up, before its
// resolver appends a search domain.
type Miss uint8

const (
	MissOther     Miss = iota
	MissService        // NAME.NAMESPACE.svc.DOMAIN; the namespace need not exist
	MissShortName      // NAME.svc.DOMAIN: the client looks up a name without dots
	MissFullName       // NAME.NAMESPACE.svc.MORE.DOMAIN: the client looks up a name that includes "svc"
)

// classifyMiss returns the form of a name that is not stored. depth is the number of its labels below the zone.
func classifyMiss(n *Name, depth int) Miss {
	switch {
	case depth == 2 && string(n.label(1)) == "svc":
		return MissShortName
	case depth < 3 || string(n.label(2)) != "svc":
		return MissOther
	case depth == 3:
		return MissService
	}
	return MissFullName
}

// ServiceName returns the Service that a name of the form MissService refers to.
func (n *Name) ServiceName() model.ServiceName {
	return model.ServiceName{Namespace: string(n.label(1)), Name: string(n.label(0))}
}

// HasNamespaceOf reports whether the namespace in a name of the form MissService exists and is served.
func (v View) HasNamespaceOf(n *Name) bool {
	const serviceDepth = 3

	if string(n.suffixFrom(serviceDepth)) == v.tree.zone.domain {
		return v.tree.names.find(n.suffixFrom(1)) != nil
	}

	// Extra domains have no records of their own, so look the namespace up in the cluster domain.
	var clusterName Name
	ok := clusterName.setFromLabelsAndDomain(n, serviceDepth, v.tree.zone.domain)
	return ok && v.tree.names.find(clusterName.suffixFrom(1)) != nil
}

// HasAddr reports whether an address belongs to a Service or to one of its ready endpoints.
func (v View) HasAddr(addr netip.Addr) bool { return v.tree.findAddr(addr) != nil }

// FindSimilarService returns the Service that a client most likely meant instead of a missing one, or the zero name. It
// prefers a typo in the same namespace, then a longer or shorter name there, and then the same name in another
// namespace. compared is the number of Services and namespaces that it has visited.
func FindSimilarService(s *model.Snapshot, missing model.ServiceName) (similar model.ServiceName, compared int) {
	for svc := range s.ServicesInNamespace(missing.Namespace) {
		compared++
		name := svc.Name.Name
		if typo.IsSimilar(name, missing.Name) {
			return svc.Name, compared
		}

		isRelated := typo.ContainsWords(name, missing.Name) ||
			typo.Abbreviates(missing.Name, name) || typo.Abbreviates(name, missing.Name)
		if isRelated && (similar.Name == "" || lengthGap(name, missing.Name) < lengthGap(similar.Name, missing.Name)) {
			similar = svc.Name
		}
	}
	if similar.Name != "" {
		return similar, compared
	}

	for namespace := range s.Namespaces() {
		compared++
		if svc := s.Service(model.ServiceName{Namespace: namespace, Name: missing.Name}); svc != nil {
			return svc.Name, compared
		}
	}
	return model.ServiceName{}, compared
}

func lengthGap(a, b string) int { return max(len(a)-len(b), len(b)-len(a)) }
