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

const serviceDepth = 3 // labels in SERVICE.NAMESPACE.svc

// ClassifyMiss returns the form of a cluster name that does not exist.
func (v View) ClassifyMiss(n *Name) Miss {
	switch {
	case n.HasLabel(2, "svc"):
		z := v.tree.zone
		depth := n.labelCount - z.labelCount
		if len(z.options.ExtraDomains) > 0 {
			depth, _, _ = z.matchZone(n)
		}
		if depth == serviceDepth {
			return MissService
		}
		return MissFullName
	case n.HasLabel(1, "svc"):
		return MissShortName
	}
	return MissOther
}

// ServiceName returns the Service that a name of the form MissService refers to.
func (n *Name) ServiceName() model.ServiceName {
	return model.ServiceName{Namespace: string(n.label(1)), Name: string(n.label(0))}
}

// HasNamespaceOf reports whether the namespace in a name of the form MissService exists and is served.
func (v View) HasNamespaceOf(n *Name) bool {
	if label := n.label(1); !v.tree.namespaceInitials.has(len(label), label[0]) {
		return false
	}
	if string(n.suffixFrom(serviceDepth)) == v.tree.zone.domain {
		return v.tree.names.find(n.suffixFrom(1)) != nil
	}

	// Extra domains have no records of their own, so look the namespace up in the cluster domain.
	var clusterName Name
	ok := clusterName.setFromLabelsAndDomain(n, serviceDepth, v.tree.zone.domain)
	return ok && v.tree.names.find(clusterName.suffixFrom(1)) != nil
}

// initialSet is a set of labels, reduced to their length and first byte. It rules out most labels faster than a lookup.
type initialSet [maxLabelLen + 1]uint32

func (s *initialSet) add(length int, first byte)      { s[length] |= 1 << (first % 32) }
func (s *initialSet) has(length int, first byte) bool { return s[length]&(1<<(first%32)) != 0 }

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
