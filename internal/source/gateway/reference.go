package gateway

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// checkGrant returns a problem unless from may refer to an object of the core group. It does not look at that object, so
// the status does not tell what another namespace has.
func (j *join) checkGrant(from, to model.ObjectRef) *problem {
	if j.isGranted(model.GatewayGroup, from, to) {
		return nil
	}
	return problemf(v1.RouteReasonRefNotPermitted, "no ReferenceGrant in namespace %s lets %ss of namespace %s use %s",
		to.Namespace, from.Kind, from.Namespace, to)
}

// isGranted reports whether an object of a group may refer to another one, whose kind is qualified.
func (j *join) isGranted(group string, from, to model.ObjectRef) bool {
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

// lookupCertificate looks up a Secret. invalid is the reason for all problems but a missing grant. With TakeOverAll, both
// results may be nil.
func (j *join) lookupCertificate(from model.ObjectRef, api v1.SecretObjectReference,
	invalidReason string) (*model.Certificate, *problem) {
	to := newObjectRef(qualifiedKind(stringOr(api.Group, ""), stringOr(api.Kind, KindSecret)), stringOr(api.Namespace, from.Namespace),
		string(api.Name))
	if p := j.checkGrant(from, to); p != nil {
		return nil, p
	}
	if to.Kind != KindSecret {
		return nil, problemf(invalidReason, "%s is no Secret, so it has no certificate", to)
	}

	j.dependOn(to)
	cert, why := j.Certificate(to.ObjectName)
	if cert == nil && !j.TakeOverAll {
		return nil, problemf(invalidReason, "%s cannot be used: %s", to, why)
	}
	return cert, nil
}

// lookupCAs looks up the ConfigMaps with CAs. usable is false if none of them can be used. wrongKind is the reason
// for references to other kinds.
func (j *join) lookupCAs(refs []v1.ObjectReference, wrongKindReason string) (der [][]byte, usable bool, unresolved problems) {
	for _, api := range refs {
		to := newObjectRef(qualifiedKind(string(api.Group), string(api.Kind)), stringOr(api.Namespace, j.Ref.Namespace), string(api.Name))
		certs, p := j.lookupCAConfigMap(to, wrongKindReason)
		der = append(der, certs...)
		usable = usable || p == nil
		unresolved.add(p)
	}
	return der, usable, unresolved
}

func (j *join) lookupCAConfigMap(to model.ObjectRef, wrongKindReason string) ([][]byte, *problem) {
	const invalid = v1.ListenerReasonInvalidCACertificateRef
	if to.Kind != KindConfigMap {
		return nil, problemf(wrongKindReason, "%s cannot be used: CAs must be in the key ca.crt of a ConfigMap", to)
	}
	if p := j.checkGrant(j.Ref, to); p != nil {
		return nil, p
	}
	if len(validation.IsDNS1123Subdomain(to.Name)) > 0 { // nobody could watch it
		return nil, problemf(invalid, "no ConfigMap can have the name %q", to.Name)
	}

	j.dependOn(to)
	der, why := j.CAs(to.ObjectName)
	if len(der) == 0 && !j.TakeOverAll {
		return nil, problemf(invalid, "%s cannot be used: %s", to, why)
	}
	return der, nil
}

// namespaceFilter says from which namespaces a Gateway takes ListenerSets, or a listener takes routes.
type namespaceFilter struct {
	from         v1.FromNamespaces
	ownNamespace string
	selector     *metav1.LabelSelector
}

// allowsNamespace reports whether objects of a namespace are taken. An invalid selector takes none.
func (j *join) allowsNamespace(filter namespaceFilter, namespace string) bool {
	switch filter.from {
	case v1.NamespacesFromAll:
		return true
	case v1.NamespacesFromSame:
		return namespace == filter.ownNamespace
	case v1.NamespacesFromSelector:
		j.dependOn(newObjectRef(KindNamespace, "", namespace))
		selector, err := metav1.LabelSelectorAsSelector(filter.selector)
		// The API gives every namespace this label, but files lack it.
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
