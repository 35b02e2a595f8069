package source

import "minato/internal/model"

// reference names an object that an Ingress is joined with. The object need not exist.
type reference struct {
	kind referenceKind
	name model.ObjectName
}

type referenceKind uint8

const (
	toClass referenceKind = iota
	toCertificate
	toDefaultCertificate // without a name
	toPasswords
	toHeaders
)

// referencesOf returns the objects that joinIngress may read for an Ingress, except the ConfigMap of its controller.
// The Ingress may be nil.
func referencesOf(i *model.Ingress) []reference {
	if i == nil {
		return nil
	}

	beside := func(name string) model.ObjectName { return model.ObjectName{Namespace: i.Name.Namespace, Name: name} }
	all := []reference{{toClass, model.ObjectName{Name: i.Class}}}
	if i.SpecClassName != "" {
		all = append(all, reference{toClass, model.ObjectName{Name: i.SpecClassName}})
	}

	for _, t := range i.TLS {
		if t.Secret == "" {
			all = append(all, reference{kind: toDefaultCertificate})
		} else {
			all = append(all, reference{toCertificate, beside(t.Secret)})
		}
	}

	for _, name := range i.Policy().TLS.Secrets() {
		all = append(all, reference{toCertificate, name})
	}

	if a := i.Policy().Access; a != nil && a.Basic != nil {
		all = append(all, reference{toPasswords, beside(a.Basic.Secret)})
	}
	if i.Policy().HeadersConfigMap != (model.ObjectName{}) {
		all = append(all, reference{toHeaders, i.Policy().HeadersConfigMap})
	}
	if name := authHeaderMap(i); name != (model.ObjectName{}) {
		all = append(all, reference{toHeaders, name})
	}
	return all
}

// referrers finds the Ingresses that refer to an object, so that a change of the object costs only those.
type referrers map[reference]map[model.IngressName]struct{}

// replace records that an Ingress has changed. old and now are nil where it does not exist.
func (r referrers) replace(old, now *model.Ingress) {
	for _, to := range referencesOf(old) {
		delete(r[to], old.Name)
		if len(r[to]) == 0 {
			delete(r, to)
		}
	}
	for _, to := range referencesOf(now) {
		if r[to] == nil {
			r[to] = map[model.IngressName]struct{}{}
		}
		r[to][now.Name] = struct{}{}
	}
}

// adopted has the references of Ingresses as a class that was taken over reads them. Its settings, such as another
// prefix of annotations, can add some.
type adopted struct {
	referrers referrers
	joined    map[model.IngressName]*model.Ingress
}

func newAdopted() adopted { return adopted{referrers{}, map[model.IngressName]*model.Ingress{}} }

// set records an Ingress after it is joined; nil if it is gone.
func (a adopted) set(name model.IngressName, i *model.Ingress) {
	if i != nil && i.TakenOverConfig == nil {
		i = nil
	}
	a.referrers.replace(a.joined[name], i)
	a.joined[name] = i
	if i == nil {
		delete(a.joined, name)
	}
}
