package source

import "minato/internal/model"

// reference names an object that an Ingress is joined with. The object need not exist.
type reference struct {
	kind referenceKind
	name model.ObjectName
}

type referenceKind uint8

const (
	refClass referenceKind = iota
	refCertificate
	refDefaultCertificate // without a name
	refPasswords
	refHeaders
)

// ingressReferences returns the objects that joinIngress may read for an Ingress, except the ConfigMap of its controller.
// The Ingress may be nil.
func ingressReferences(ing *model.Ingress) []reference {
	if ing == nil {
		return nil
	}

	inSameNamespace := func(name string) model.ObjectName { return model.ObjectName{Namespace: ing.Name.Namespace, Name: name} }
	refs := []reference{{refClass, model.ObjectName{Name: ing.Class}}}
	if ing.SpecClassName != "" {
		refs = append(refs, reference{refClass, model.ObjectName{Name: ing.SpecClassName}})
	}

	for _, t := range ing.TLS {
		if t.Secret == "" {
			refs = append(refs, reference{kind: refDefaultCertificate})
		} else {
			refs = append(refs, reference{refCertificate, inSameNamespace(t.Secret)})
		}
	}

	for _, name := range ing.Policy().TLS.Secrets() {
		refs = append(refs, reference{refCertificate, name})
	}

	if a := ing.Policy().Access; a != nil && a.Basic != nil {
		refs = append(refs, reference{refPasswords, inSameNamespace(a.Basic.Secret)})
	}
	if ing.Policy().HeadersConfigMap != (model.ObjectName{}) {
		refs = append(refs, reference{refHeaders, ing.Policy().HeadersConfigMap})
	}
	if name := authHeadersConfigMap(ing); name != (model.ObjectName{}) {
		refs = append(refs, reference{refHeaders, name})
	}
	return refs
}

// referenceIndex finds the Ingresses that refer to an object, so that a change of the object costs only those.
type referenceIndex map[reference]map[model.IngressName]struct{}

// replaceIngress records that an Ingress has changed. old and now are nil where it does not exist.
func (r referenceIndex) replaceIngress(old, current *model.Ingress) {
	for _, to := range ingressReferences(old) {
		delete(r[to], old.Name)
		if len(r[to]) == 0 {
			delete(r, to)
		}
	}
	for _, to := range ingressReferences(current) {
		if r[to] == nil {
			r[to] = map[model.IngressName]struct{}{}
		}
		r[to][current.Name] = struct{}{}
	}
}

// takenOverIndex has the references of Ingresses as a class that was taken over reads them. Its settings, such as another
// prefix of annotations, can add some.
type takenOverIndex struct {
	refs   referenceIndex
	joined map[model.IngressName]*model.Ingress
}

func newTakenOverIndex() takenOverIndex {
	return takenOverIndex{referenceIndex{}, map[model.IngressName]*model.Ingress{}}
}

// setIngress records an Ingress after it is joined; nil if it is gone.
func (t takenOverIndex) setIngress(name model.IngressName, ing *model.Ingress) {
	if ing != nil && ing.TakenOverConfig == nil {
		ing = nil
	}
	t.refs.replaceIngress(t.joined[name], ing)
	t.joined[name] = ing
	if ing == nil {
		delete(t.joined, name)
	}
}
