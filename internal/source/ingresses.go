package source

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

// commitIngresses writes no Ingress before the classes and Secrets were read too.
func (w *world) commitIngresses(e *model.Editor) {
	if !w.Ingresses.listed || !w.IngressClasses.listed || !w.Secrets.listed {
		return
	}

	e.SetDefaultCertificate(w.defaultCertificate())
	for name := range w.staleIngresses() {
		i := w.Ingresses.known[name]
		if i != nil {
			i = w.joinOrClose(i)
			e.SetIngress(i)
		} else {
			e.DeleteIngress(name)
		}
		w.adopted.set(name, i)
	}

	e.SetTakenOverConfigs(w.takenOver())
	e.SetClassParameters(w.classParameters())
	if !w.ingressesKnown && w.referencesRead() {
		w.ingressesKnown = true
		e.SetIngressesSynced()
	}
}

// staleIngresses returns the Ingresses that have changed since the last call, or that refer to an object that has.
func (w *world) staleIngresses() map[model.IngressName]struct{} {
	stale := map[model.IngressName]struct{}{}
	for name, old := range w.Ingresses.changes() {
		w.referrers.replace(old, w.Ingresses.known[name])
		stale[name] = struct{}{}
	}

	addReferrers := func(kind referenceKind, names iter.Seq[model.ObjectName]) {
		for name := range names {
			maps.Copy(stale, w.referrers[reference{kind, name}])
			maps.Copy(stale, w.adopted.referrers[reference{kind, name}])
		}
	}

	classes := w.IngressClasses.changes()
	secrets := w.Secrets.changes()
	maps.Copy(secrets, w.NamedSecrets.changes())
	addReferrers(toClass, maps.Keys(classes))
	addReferrers(toCertificate, maps.Keys(secrets))
	addReferrers(toPasswords, maps.Keys(w.Passwords.changes()))
	configMaps := w.Headers.changes()
	addReferrers(toHeaders, maps.Keys(configMaps))
	if len(classes)+len(configMaps) > 0 {
		addReferrers(toClass, slices.Values(w.renewParameters()))
	}
	if _, changed := secrets[w.Restrictions.DefaultCertificate]; changed {
		maps.Copy(stale, w.referrers[reference{kind: toDefaultCertificate}])
	}

	if w.renewControllers(hasKey(classes), hasKey(configMaps), hasKey(secrets)) { // rare, and usually for all Ingresses
		w.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindStreams})
		for name, i := range w.Ingresses.known {
			if w.Restrictions.TakeOverAll || i.Class == "" || w.Restrictions.TakesOver(i.Class) {
				stale[name] = struct{}{}
			}
		}
	}
	return stale
}

func hasKey[T any](m map[model.ObjectName]T) func(model.ObjectName) bool {
	return func(name model.ObjectName) bool { _, has := m[name]; return has }
}

// secret returns the Secret with a certificate that has a name. It is never nil.
func (w *world) secret(name model.ObjectName) *SecretObject {
	return cmp.Or(w.Secrets.known[name], w.NamedSecrets.known[name], MissingSecret(name, nil))
}

// defaultCertificate returns the certificate for hosts that have no other, or the reason why the Secret that the
// administrator has named has none.
func (w *world) defaultCertificate() (c *model.Certificate, problem string) {
	name := w.Restrictions.DefaultCertificate
	if name == (model.ObjectName{}) {
		return nil, ""
	}
	s := w.secret(name)
	if s.Certificate == nil {
		problem = unusableDefault(s)
	}
	return s.Certificate, problem
}

// references returns the names of objects that an Ingress refers to. It leaves out those that no object can have. There
// are none if the Ingress is not served.
func references(i *model.Ingress, to ...model.ObjectName) []model.ObjectName {
	if !i.Served {
		return nil
	}
	return slices.DeleteFunc(to, gateway.IsInvalidName)
}

// referencesRead reports whether everything has been read that Ingresses and the administrator name. Before that,
// Ingresses with passwords are closed, responses lack headers, and some hosts have the wrong certificate.
func (w *world) referencesRead() bool {
	unread := func(n model.ObjectName) bool { return !w.NamedSecrets.read(n) }
	if !w.controllers.read || !w.classesRead() || slices.ContainsFunc(w.Restrictions.DefaultSecretRefs(), unread) {
		return false
	}
	for _, i := range w.Ingresses.known {
		i = w.joinOrClose(i)
		if slices.ContainsFunc(CertificateSecretRefs(i), unread) ||
			slices.ContainsFunc(PasswordSecretRefs(i), func(n model.ObjectName) bool { return !w.Passwords.read(n) }) ||
			slices.ContainsFunc(HeaderConfigMapRefs(i), func(n model.ObjectName) bool { return !w.Headers.read(n) }) {
			return false
		}
	}
	return true
}

// joinIngress returns an Ingress with its class looked up, and with its certificates if it is served.
func (w *world) joinIngress(i *model.Ingress) *model.Ingress {
	out := *i
	out.SharesHosts = w.Restrictions.ShareHosts
	if i.Class == "" {
		out.Class = w.defaultClass()
	}

	c := w.IngressClasses.known[model.ObjectName{Name: out.Class}]
	foreign := c == nil || !c.Served
	out.TakenOver = w.Restrictions.TakeOverAll || (w.Restrictions.TakesOver(out.Class) && foreign)
	out.Served = out.TakenOver || (!foreign && w.Restrictions.serves(i.Class))
	if !out.Served {
		out.Findings = w.Restrictions.unserved(i, c)
		out.Passthrough = false
		return &out
	}

	out.TLS = slices.Clone(i.TLS)
	if out.TakenOver && foreign {
		w.joinController(&out)
		w.Restrictions.placeIngress(&out)
	}

	w.joinParameters(&out)
	if why := leftOut(&out); why != "" {
		out.Served, out.Passthrough, out.Findings = false, false, model.Findings{model.ClassUnserved.Sharedf("%s", why)}
		return &out
	}

	out.NoExternalNames = w.Restrictions.NoExternalNames ||
		(out.TakenOverConfig != nil && out.TakenOverConfig.Flags.NoExternalNames)
	w.allowPassthrough(&out)
	w.joinTLS(&out)
	if w.Restrictions.TakeOverAll {
		return &out
	}

	w.joinPasswords(&out)
	w.joinHeaders(&out)
	w.joinAuthHeaders(&out)
	w.joinCertificates(&out)
	return &out
}

// allowPassthrough leaves TLS to the backends of an Ingress only if the administrator allows that.
func (w *world) allowPassthrough(i *model.Ingress) {
	if !i.Passthrough || w.Restrictions.SSLPassthrough ||
		(i.TakenOverConfig != nil && i.TakenOverConfig.Flags.SSLPassthrough) {
		return
	}

	i.Passthrough = false
	if w.Restrictions.TakeOverAll { // nobody knows the flags with which minato would run
		i.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
			"ssl-passthrough works with the flag " +
			"--ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough)"))
		return
	}

	i.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
		"ssl-passthrough has no effect without " +
		"the flag --ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough), so TLS ends at the proxy"))
}

// joinCertificates gives an Ingress the certificates of its Secrets.
func (w *world) joinCertificates(i *model.Ingress) {
	unnamed := func(t model.IngressTLS) bool { return t.Secret == "" }
	namesHost := func(r model.IngressRule) bool { return r.Host != "" }
	hasDefault := len(w.Restrictions.DefaultSecretRefs()) > 0 ||
		(i.TakenOverConfig != nil && i.TakenOverConfig.DefaultCertificate != nil)
	_, problem := w.defaultCertificate()
	if c := i.TakenOverConfig; c != nil && c.Flags.DefaultCertificate != (model.ObjectName{}) {
		problem = ""
		if c.DefaultCertificate == nil {
			problem = unusableDefault(w.secret(c.Flags.DefaultCertificate))
		}
	}

	if problem != "" && slices.ContainsFunc(i.TLS, unnamed) {
		i.Findings.Add(model.SecretUnusable.Sharedf("%s", problem))
	}

	for k := range i.TLS {
		t := &i.TLS[k]
		if unnamed(*t) {
			continue
		}

		name := model.ObjectName{Namespace: i.Name.Namespace, Name: t.Secret}
		s := w.secret(name)
		t.Certificate = s.Certificate
		t.LookupByName = w.Secrets.known[name] == nil
		switch {
		case s.Certificate != nil && hasDefault && len(t.Hosts) == 0 && !slices.ContainsFunc(i.Rules, namesHost):
			i.Findings.Add(model.CertificateUnused.Sharedf("the certificate of --default-ssl-certificate comes before Secret "+
				"%s, because the rules have no host; give them one", t.Secret))
		case s.Certificate != nil || i.Passthrough: // with passthrough, the backend has a certificate
		case s.Problem == missingSecret:
			i.Findings.Add(model.CertificateMissing.Sharedf("there is no Secret %s, so the default certificate is used; "+
				"create it with `kubectl -n %s create secret tls %[1]s --cert=FILE --key=FILE`", t.Secret, i.Name.Namespace))
		default:
			i.Findings.Add(model.CertificateMissing.Sharedf("Secret %s cannot be used (%s), so the default certificate is "+
				"used; create the Secret again from a certificate and its key", t.Secret, s.Problem))
		}
	}
}

// CertificateSecretRefs returns the Secrets of an Ingress that can only be found by their names. The Ingress may be
// nil.
func CertificateSecretRefs(i *model.Ingress) (all []model.ObjectName) {
	if i == nil {
		return nil
	}
	if p := i.Policy().TLS; p != nil {
		all = slices.Clone(p.SecretsByName)
	}
	for _, t := range i.TLS {
		if t.LookupByName {
			all = append(all, model.ObjectName{Namespace: i.Name.Namespace, Name: t.Secret})
		}
	}
	return references(i, all...)
}

// serves reports whether this process serves a class whose controller is minato.
func (p AdminRestrictions) serves(class string) bool {
	return p.IngressClass == "" || p.IngressClass == class || p.TakesOver(class)
}

// DefaultIngressClass is the name of minato's IngressClass, unless the administrator chooses another one.
const DefaultIngressClass = "minato"

// unserved warns about an Ingress that no controller serves. Other problems of an Ingress with a foreign class are left
// to the controller of that class. If each class has its own processes, those of the default class speak for all.
func (p AdminRestrictions) unserved(i *model.Ingress, c *IngressClassObject) model.Findings {
	class := i.Class
	own := p.IngressClass == "" || p.IngressClass == i.Class
	switch {
	case !own && (p.IngressClass != DefaultIngressClass || len(i.Addrs)+len(i.Hostnames) > 0):
		// With an address, its class is probably taken over by other pods.
	case p.IngressClass == class && c != nil:
		return model.Findings{model.ClassUnserved.Findingf("minato does not serve this Ingress, because class %q has the "+
			"controller %s; start minato with --take-over-class %[1]s", class, c.controller)}
	case class == "":
		return model.Findings{model.ClassUnserved.Findingf("no controller serves this Ingress, because it has no class; " +
			"set spec.ingressClassName (`kubectl get ingressclass` lists the classes)")}
	case c == nil:
		return model.Findings{model.ClassUnserved.Findingf("no controller serves this Ingress, because there is no class "+
			"%q; set spec.ingressClassName to another one (`kubectl get ingressclass` lists them)", class)}
	}
	return nil
}
