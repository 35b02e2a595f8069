package source

import "minato/internal/model"

// reference identifies an object that an Ingress depends on. The object need not exist.
type reference struct {
	kind referenceKind
	name model.ObjectName
}

// referenceKind says what an Ingress uses a referenced object for.
type referenceKind uint8

const (
	refIngressClass referenceKind = iota
	refCertificate
	refDefaultCertificate // the Ingress uses the default certificate; the name is empty
	refPasswordSecret
	refHeadersConfigMap
)

// ingressReferences returns the objects that joinIngress may read for an Ingress, except the ConfigMap of its
// controller. ing may be nil.
func ingressReferences(ing *model.Ingress) []reference {
	if ing == nil {
		return nil
	}

	inSameNamespace := func(name string) model.ObjectName {
		return model.ObjectName{Namespace: ing.Name.Namespace, Name: name}
	}

	refs := []reference{{refIngressClass, model.ObjectName{Name: ing.Class}}}
	if ing.SpecClassName != "" {
		refs = append(refs, reference{refIngressClass, model.ObjectName{Name: ing.SpecClassName}})
	}

	for _, t := range ing.TLS {
		if t.Secret == "" {
			refs = append(refs, reference{kind: refDefaultCertificate})
		} else {
			refs = append(refs, reference{refCertificate, inSameNamespace(t.Secret)})
		}
	}
	// An Ingress that has failed closed still names its Secrets in CertificateSecretRefs.
	for _, name := range append(ing.Policy().TLS.Secrets(), CertificateSecretRefs(ing)...) {
		refs = append(refs, reference{refCertificate, name})
	}

	if a := ing.Policy().Access; a != nil && a.Basic != nil {
		refs = append(refs, reference{refPasswordSecret, inSameNamespace(a.Basic.Secret)})
	}
	if ing.Policy().HeadersConfigMap != (model.ObjectName{}) {
		refs = append(refs, reference{refHeadersConfigMap, ing.Policy().HeadersConfigMap})
	}
	if name := authHeadersConfigMap(ing); name != (model.ObjectName{}) {
		refs = append(refs, reference{refHeadersConfigMap, name})
	}
	return refs
}

// referenceIndex maps each object to the Ingresses that refer to it. When the object changes, only those Ingresses are
// joined again.
type referenceIndex map[reference]map[model.IngressName]struct{}

// replaceIngress updates the index after an Ingress has changed. old is nil for a new Ingress, and current is nil for a
// deleted one.
func (r referenceIndex) replaceIngress(old, current *model.Ingress) {
	for _, ref := range ingressReferences(old) {
		delete(r[ref], old.Name)
		if len(r[ref]) == 0 {
			delete(r, ref)
		}
	}

	for _, ref := range ingressReferences(current) {
		if r[ref] == nil {
			r[ref] = map[model.IngressName]struct{}{}
		}
		r[ref][current.Name] = struct{}{}
	}
}

// takenOverIndex indexes the references of Ingresses after the settings of the replaced controller are applied. These
// settings can add references: with a custom annotation prefix, for example, other annotations name the Secrets.
type takenOverIndex struct {
	refs            referenceIndex
	joinedIngresses map[model.IngressName]*model.Ingress
}

func newTakenOverIndex() takenOverIndex {
	return takenOverIndex{refs: referenceIndex{}, joinedIngresses: map[model.IngressName]*model.Ingress{}}
}

// setIngress updates the references of one Ingress. It removes them if ing is nil or has no TakenOverConfig.
func (t takenOverIndex) setIngress(name model.IngressName, ing *model.Ingress) {
	if ing != nil && ing.TakenOverConfig == nil {
		ing = nil
	}

	t.refs.replaceIngress(t.joinedIngresses[name], ing)
	t.joinedIngresses[name] = ing
	if ing == nil {
		delete(t.joinedIngresses, name)
	}
}
