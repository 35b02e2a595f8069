package gateway

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// permits returns a problem unless from may refer to an object of the core group. It does not look at that object, so
// the status does not tell what another namespace has.
func (j *join) permits(from, to model.ObjectRef) *problem {
	if j.granted(model.GatewayGroup, from, to) {
		return nil
	}
	return problemf(v1.RouteReasonRefNotPermitted, "no ReferenceGrant in namespace %s lets %ss of namespace %s use %s",
		to.Namespace, from.Kind, from.Namespace, to)
}

// granted reports whether an object of a group may refer to another one, whose kind is qualified.
func (j *join) granted(group string, from, to model.ObjectRef) bool {
	if from.Namespace == to.Namespace {
		return true
	}

	isFrom := func(f v1.ReferenceGrantFrom) bool {
		return string(f.Group) == group && string(f.Kind) == from.Kind && string(f.Namespace) == from.Namespace
	}

	isTo := func(t v1.ReferenceGrantTo) bool {
		return qualified(string(t.Group), string(t.Kind)) == to.Kind && text(t.Name, to.Name) == to.Name
	}

	grants := named(grantsIn, "", to.Namespace)
	j.read(grants)
	for v := range j.graph.members[grants] {
		if slices.ContainsFunc(v.grant.From, isFrom) && slices.ContainsFunc(v.grant.To, isTo) {
			return true
		}
	}
	return false
}

// certificate looks up a Secret. invalid is the reason for all problems but a missing grant. With TakeOverAll, both
// results may be nil.
func (j *join) certificate(from model.ObjectRef, api v1.SecretObjectReference,
	invalid string) (*model.Certificate, *problem) {
	to := named(qualified(text(api.Group, ""), text(api.Kind, KindSecret)), text(api.Namespace, from.Namespace),
		string(api.Name))
	if p := j.permits(from, to); p != nil {
		return nil, p
	}
	if to.Kind != KindSecret {
		return nil, problemf(invalid, "%s is no Secret, so it has no certificate", to)
	}

	j.read(to)
	c, why := j.Certificate(to.ObjectName)
	if c == nil && !j.TakeOverAll {
		return nil, problemf(invalid, "%s cannot be used: %s", to, why)
	}
	return c, nil
}

// authorities looks up the ConfigMaps with CAs. usable is false if none of them can be used. wrongKind is the reason
// for references to other kinds.
func (j *join) authorities(refs []v1.ObjectReference, wrongKind string) (der [][]byte, usable bool, all problems) {
	for _, api := range refs {
		to := named(qualified(string(api.Group), string(api.Kind)), text(api.Namespace, j.Ref.Namespace), string(api.Name))
		found, p := j.authority(to, wrongKind)
		der = append(der, found...)
		usable = usable || p == nil
		all.add(p)
	}
	return der, usable, all
}

func (j *join) authority(to model.ObjectRef, wrongKind string) ([][]byte, *problem) {
	const invalid = v1.ListenerReasonInvalidCACertificateRef
	if to.Kind != KindConfigMap {
		return nil, problemf(wrongKind, "%s cannot be used: CAs must be in the key ca.crt of a ConfigMap", to)
	}
	if p := j.permits(j.Ref, to); p != nil {
		return nil, p
	}
	if len(validation.IsDNS1123Subdomain(to.Name)) > 0 { // nobody could watch it
		return nil, problemf(invalid, "no ConfigMap can have the name %q", to.Name)
	}

	j.read(to)
	der, why := j.CAs(to.ObjectName)
	if len(der) == 0 && !j.TakeOverAll {
		return nil, problemf(invalid, "%s cannot be used: %s", to, why)
	}
	return der, nil
}

// namespaces says from which namespaces a Gateway takes ListenerSets, or a listener takes routes.
type namespaces struct {
	from     v1.FromNamespaces
	own      string
	selector *metav1.LabelSelector
}

// admits reports whether objects of a namespace are taken. An invalid selector takes none.
func (j *join) admits(n namespaces, namespace string) bool {
	switch n.from {
	case v1.NamespacesFromAll:
		return true
	case v1.NamespacesFromSame:
		return namespace == n.own
	case v1.NamespacesFromSelector:
		j.read(named(KindNamespace, "", namespace))
		selector, err := metav1.LabelSelectorAsSelector(n.selector)
		// The API gives every namespace this label, but files lack it.
		have := labels.Merge(j.NamespaceLabels(namespace), labels.Set{"kubernetes.io/metadata.name": namespace})
		return err == nil && selector.Matches(have)
	}
	return false
}

func (n namespaces) String() string {
	switch n.from {
	case v1.NamespacesFromSame:
		return "only from namespace " + n.own
	case v1.NamespacesFromSelector:
		return "only from namespaces with the labels " + metav1.FormatLabelSelector(n.selector)
	}
	return "from no namespace"
}
