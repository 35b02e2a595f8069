package gateway

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// checkGrant returns a problem if a reference to a core API object is not permitted. It never looks up the target, so
// the status cannot reveal what exists in another namespace.
func (j *resolveJob) checkGrant(from, to model.ObjectRef) *problem {
	if j.isGranted(model.GatewayGroup, from, to) {
		return nil
	}
	return problemf(v1.RouteReasonRefNotPermitted, "no ReferenceGrant in namespace %s lets %ss of namespace %s use %s",
		to.Namespace, from.Kind, from.Namespace, to)
}

// isGranted reports whether from, an object of the given API group, may refer to another object. A reference across
// namespaces needs a ReferenceGrant. to.Kind must be in the format of qualifiedKind.
func (j *resolveJob) isGranted(group string, from, to model.ObjectRef) bool {
	if from.Namespace == to.Namespace {
		return true
	}

	isFrom := func(f v1.ReferenceGrantFrom) bool {
		return string(f.Group) == group && string(f.Kind) == from.Kind && string(f.Namespace) == from.Namespace
	}
	isTo := func(t v1.ReferenceGrantTo) bool {
		return qualifiedKind(string(t.Group), string(t.Kind)) == to.Kind && stringOr(t.Name, to.Name) == to.Name
	}

	grants := newObjectRef(groupGrants, "", to.Namespace)
	j.dependOn(grants)
	for v := range j.graph.groupMembers[grants] {
		if slices.ContainsFunc(v.grant.From, isFrom) && slices.ContainsFunc(v.grant.To, isTo) {
			return true
		}
	}
	return false
}

// lookupCertificate returns the certificate in a Secret. A problem has the condition reason invalidReason, unless a
// ReferenceGrant is missing. With AnalyzeAllGateways, a missing certificate is no problem, so both results may be nil.
func (j *resolveJob) lookupCertificate(from model.ObjectRef, api v1.SecretObjectReference,
	invalidReason string) (*model.Certificate, *problem) {
	kind := qualifiedKind(stringOr(api.Group, ""), stringOr(api.Kind, KindSecret))
	to := newObjectRef(kind, stringOr(api.Namespace, from.Namespace), string(api.Name))
	if p := j.checkGrant(from, to); p != nil {
		return nil, p
	}
	if to.Kind != KindSecret {
		return nil, problemf(invalidReason, "%s is no Secret, so it has no certificate", to)
	}

	j.dependOn(to)
	cert, why := j.Certificate(to.ObjectName)
	if cert == nil && !j.AnalyzeAllGateways {
		return nil, problemf(invalidReason, "%s cannot be used: %s", to, why)
	}
	return cert, nil
}

// lookupCAs returns the CA certificates in the referenced ConfigMaps. usable is true if at least one reference is
// valid. wrongKindReason is the condition reason for a reference to another kind.
func (j *resolveJob) lookupCAs(refs []v1.ObjectReference,
	wrongKindReason string) (der [][]byte, usable bool, unresolved problems) {
	for _, ref := range refs {
		kind := qualifiedKind(string(ref.Group), string(ref.Kind))
		to := newObjectRef(kind, stringOr(ref.Namespace, j.Ref.Namespace), string(ref.Name))
		certs, p := j.lookupCAConfigMap(to, wrongKindReason)
		der = append(der, certs...)
		usable = usable || p == nil
		unresolved.add(p)
	}
	return der, usable, unresolved
}

// lookupCAConfigMap returns the CA certificates in one ConfigMap. With AnalyzeAllGateways, a missing ConfigMap is no
// problem, so both results may be nil.
func (j *resolveJob) lookupCAConfigMap(to model.ObjectRef, wrongKindReason string) ([][]byte, *problem) {
	const invalid = v1.ListenerReasonInvalidCACertificateRef
	if to.Kind != KindConfigMap {
		return nil, problemf(wrongKindReason, "%s cannot be used: CAs must be in the key ca.crt of a ConfigMap", to)
	}
	if p := j.checkGrant(j.Ref, to); p != nil {
		return nil, p
	}
	if len(validation.IsDNS1123Subdomain(to.Name)) > 0 { // minato cannot watch a ConfigMap with an invalid name
		return nil, problemf(invalid, "no ConfigMap can have the name %q", to.Name)
	}

	j.dependOnWatched(to)
	der, why := j.CAs(to.ObjectName)
	if len(der) == 0 && !j.AnalyzeAllGateways {
		return nil, problemf(invalid, "%s cannot be used: %s", to, why)
	}
	return der, nil
}

// namespaceFilter selects the namespaces from which a Gateway accepts ListenerSets, or a listener accepts routes.
type namespaceFilter struct {
	from         v1.FromNamespaces
	ownNamespace string
	selector     *metav1.LabelSelector
}

// allowsNamespace reports whether the filter selects a namespace. An invalid label selector selects none.
func (j *resolveJob) allowsNamespace(filter namespaceFilter, namespace string) bool {
	switch filter.from {
	case v1.NamespacesFromAll:
		return true
	case v1.NamespacesFromSame:
		return namespace == filter.ownNamespace
	case v1.NamespacesFromSelector:
		j.dependOn(newObjectRef(KindNamespace, "", namespace))
		selector, err := metav1.LabelSelectorAsSelector(filter.selector)
		// The API server adds this label to every namespace, but manifest files lack it.
		namespaceLabels := labels.Merge(j.NamespaceLabels(namespace), labels.Set{"kubernetes.io/metadata.name": namespace})
		return err == nil && selector.Matches(namespaceLabels)
	}
	return false
}

func (n namespaceFilter) String() string {
	switch n.from {
	case v1.NamespacesFromSame:
		return "only from namespace " + n.ownNamespace
	case v1.NamespacesFromSelector:
		return "only from namespaces with the labels " + metav1.FormatLabelSelector(n.selector)
	}
	return "from no namespace"
}
