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
func (j *joiner) commitIngresses(e *model.Editor) {
	if !j.Ingresses.listed || !j.IngressClasses.listed || !j.Secrets.listed {
		return
	}

	e.SetDefaultCertificate(j.defaultCertificate())
	for name := range j.takeStaleIngresses() {
		i := j.Ingresses.byName[name]
		if i != nil {
			i = j.joinOrFailClosed(i)
			e.SetIngress(i)
		} else {
			e.DeleteIngress(name)
		}
		j.takenOverRefs.setIngress(name, i)
	}

	e.SetTakenOverConfigs(j.takenOverConfigs())
	e.SetClassParameters(j.classParameters())
	if !j.ingressesSynced && j.ingressRefsLoaded() {
		j.ingressesSynced = true
		e.SetIngressesSynced()
	}
}

// takeStaleIngresses returns the Ingresses that have changed since the last call, or that refer to an object that has.
func (j *joiner) takeStaleIngresses() map[model.IngressName]struct{} {
	stale := map[model.IngressName]struct{}{}
	for name, old := range j.Ingresses.takeChanges() {
		j.ingressRefs.replaceIngress(old, j.Ingresses.byName[name])
		stale[name] = struct{}{}
	}

	addReferrers := func(kind referenceKind, names iter.Seq[model.ObjectName]) {
		for name := range names {
			maps.Copy(stale, j.ingressRefs[reference{kind, name}])
			maps.Copy(stale, j.takenOverRefs.refs[reference{kind, name}])
		}
	}

	classes := j.IngressClasses.takeChanges()
	secrets := j.Secrets.takeChanges()
	maps.Copy(secrets, j.NamedSecrets.takeChanges())
	addReferrers(refClass, maps.Keys(classes))
	addReferrers(refCertificate, maps.Keys(secrets))
	addReferrers(refPasswords, maps.Keys(j.Passwords.takeChanges()))
	configMaps := j.Headers.takeChanges()
	addReferrers(refHeaders, maps.Keys(configMaps))
	if len(classes)+len(configMaps) > 0 {
		addReferrers(refClass, slices.Values(j.refreshParameters()))
	}
	if _, changed := secrets[j.Restrictions.DefaultCertificate]; changed {
		maps.Copy(stale, j.ingressRefs[reference{kind: refDefaultCertificate}])
	}

	if j.refreshControllers(hasKey(classes), hasKey(configMaps), hasKey(secrets)) { // rare, and usually for all Ingresses
		j.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindStreams})
		for name, i := range j.Ingresses.byName {
			if j.Restrictions.TakeOverAll || i.Class == "" || j.Restrictions.TakesOver(i.Class) {
				stale[name] = struct{}{}
			}
		}
	}
	return stale
}

func hasKey[T any](m map[model.ObjectName]T) func(model.ObjectName) bool {
	return func(name model.ObjectName) bool { _, has := m[name]; return has }
}

// lookupSecret returns the Secret with a certificate that has a name. It is never nil.
func (j *joiner) lookupSecret(name model.ObjectName) *SecretObject {
	return cmp.Or(j.Secrets.byName[name], j.NamedSecrets.byName[name], MissingSecret(name, nil))
}

// defaultCertificate returns the certificate for hosts that have no other, or the reason why the Secret that the
// administrator has named has none.
func (j *joiner) defaultCertificate() (c *model.Certificate, problem string) {
	name := j.Restrictions.DefaultCertificate
	if name == (model.ObjectName{}) {
		return nil, ""
	}
	s := j.lookupSecret(name)
	if s.Certificate == nil {
		problem = describeUnusableDefaultCert(s)
	}
	return s.Certificate, problem
}

// validRefs returns the names of objects that an Ingress refers to. It leaves out those that no object can have. There
// are none if the Ingress is not served.
func validRefs(ing *model.Ingress, names ...model.ObjectName) []model.ObjectName {
	if !ing.Served {
		return nil
	}
	return slices.DeleteFunc(names, gateway.IsInvalidName)
}

// ingressRefsLoaded reports whether everything has been read that Ingresses and the administrator name. Before that,
// Ingresses with passwords are closed, responses lack headers, and some hosts have the wrong certificate.
func (j *joiner) ingressRefsLoaded() bool {
	unread := func(n model.ObjectName) bool { return !j.NamedSecrets.isLoaded(n) }
	if !j.controllers.synced || !j.classRefsLoaded() || slices.ContainsFunc(j.Restrictions.DefaultSecretRefs(), unread) {
		return false
	}
	for _, i := range j.Ingresses.byName {
		i = j.joinOrFailClosed(i)
		if slices.ContainsFunc(CertificateSecretRefs(i), unread) ||
			slices.ContainsFunc(PasswordSecretRefs(i), func(n model.ObjectName) bool { return !j.Passwords.isLoaded(n) }) ||
			slices.ContainsFunc(HeaderConfigMapRefs(i), func(n model.ObjectName) bool { return !j.Headers.isLoaded(n) }) {
			return false
		}
	}
	return true
}

// joinIngress returns an Ingress with its class looked up, and with its certificates if it is served.
func (j *joiner) joinIngress(ing *model.Ingress) *model.Ingress {
	out := *ing
	out.SharesHosts = j.Restrictions.ShareHosts
	if ing.Class == "" {
		out.Class = j.defaultClass()
	}

	c := j.IngressClasses.byName[model.ObjectName{Name: out.Class}]
	foreign := c == nil || !c.Served
	out.TakenOver = j.Restrictions.TakeOverAll || (j.Restrictions.TakesOver(out.Class) && foreign)
	out.Served = out.TakenOver || (!foreign && j.Restrictions.servesClass(ing.Class))
	if !out.Served {
		out.Findings = j.Restrictions.unservedFindings(ing, c)
		out.Passthrough = false
		return &out
	}

	out.TLS = slices.Clone(ing.TLS)
	if out.TakenOver && foreign {
		j.joinController(&out)
		j.Restrictions.placeIngress(&out)
	}

	j.joinParameters(&out)
	if why := exclusionReason(&out); why != "" {
		out.Served, out.Passthrough, out.Findings = false, false, model.Findings{model.ClassUnserved.Sharedf("%s", why)}
		return &out
	}

	out.NoExternalNames = j.Restrictions.NoExternalNames ||
		(out.TakenOverConfig != nil && out.TakenOverConfig.Flags.NoExternalNames)
	j.restrictPassthrough(&out)
	j.joinTLS(&out)
	if j.Restrictions.TakeOverAll {
		return &out
	}

	j.joinPasswords(&out)
	j.joinHeaders(&out)
	j.joinAuthHeaders(&out)
	j.joinCertificates(&out)
	return &out
}

// restrictPassthrough leaves TLS to the backends of an Ingress only if the administrator allows that.
func (j *joiner) restrictPassthrough(ing *model.Ingress) {
	if !ing.Passthrough || j.Restrictions.SSLPassthrough ||
		(ing.TakenOverConfig != nil && ing.TakenOverConfig.Flags.SSLPassthrough) {
		return
	}

	ing.Passthrough = false
	if j.Restrictions.TakeOverAll { // nobody knows the flags with which minato would run
		ing.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
			"ssl-passthrough works with the flag " +
			"--ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough)"))
		return
	}

	ing.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
		"ssl-passthrough has no effect without " +
		"the flag --ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough), so TLS ends at the proxy"))
}

// joinCertificates gives an Ingress the certificates of its Secrets.
func (j *joiner) joinCertificates(ing *model.Ingress) {
	unnamed := func(t model.IngressTLS) bool { return t.Secret == "" }
	namesHost := func(r model.IngressRule) bool { return r.Host != "" }
	hasDefault := len(j.Restrictions.DefaultSecretRefs()) > 0 ||
		(ing.TakenOverConfig != nil && ing.TakenOverConfig.DefaultCertificate != nil)
	_, problem := j.defaultCertificate()
	if c := ing.TakenOverConfig; c != nil && c.Flags.DefaultCertificate != (model.ObjectName{}) {
		problem = ""
		if c.DefaultCertificate == nil {
			problem = describeUnusableDefaultCert(j.lookupSecret(c.Flags.DefaultCertificate))
		}
	}

	if problem != "" && slices.ContainsFunc(ing.TLS, unnamed) {
		ing.Findings.Add(model.SecretUnusable.Sharedf("%s", problem))
	}

	for k := range ing.TLS {
		t := &ing.TLS[k]
		if unnamed(*t) {
			continue
		}

		name := model.ObjectName{Namespace: ing.Name.Namespace, Name: t.Secret}
		s := j.lookupSecret(name)
		t.Certificate = s.Certificate
		t.LookupByName = j.Secrets.byName[name] == nil
		switch {
		case s.Certificate != nil && hasDefault && len(t.Hosts) == 0 && !slices.ContainsFunc(ing.Rules, namesHost):
			ing.Findings.Add(model.CertificateUnused.Sharedf("the certificate of --default-ssl-certificate comes before Secret "+
				"%s, because the rules have no host; give them one", t.Secret))
		case s.Certificate != nil || ing.Passthrough: // with passthrough, the backend has a certificate
		case s.Problem == reasonNoSecret:
			ing.Findings.Add(model.CertificateMissing.Sharedf("there is no Secret %s, so the default certificate is used; "+
				"create it with `kubectl -n %s create secret tls %[1]s --cert=FILE --key=FILE`", t.Secret, ing.Name.Namespace))
		default:
			ing.Findings.Add(model.CertificateMissing.Sharedf("Secret %s cannot be used (%s), so the default certificate is "+
				"used; create the Secret again from a certificate and its key", t.Secret, s.Problem))
		}
	}
}

// CertificateSecretRefs returns the Secrets of an Ingress that can only be found by their names. The Ingress may be
// nil.
func CertificateSecretRefs(ing *model.Ingress) (names []model.ObjectName) {
	if ing == nil {
		return nil
	}
	if p := ing.Policy().TLS; p != nil {
		names = slices.Clone(p.SecretsByName)
	}
	for _, t := range ing.TLS {
		if t.LookupByName {
			names = append(names, model.ObjectName{Namespace: ing.Name.Namespace, Name: t.Secret})
		}
	}
	return validRefs(ing, names...)
}

// servesClass reports whether this process serves a class whose controller is minato.
func (r AdminRestrictions) servesClass(class string) bool {
	return r.IngressClass == "" || r.IngressClass == class || r.TakesOver(class)
}

// DefaultIngressClass is the name of minato's IngressClass, unless the administrator chooses another one.
const DefaultIngressClass = "minato"

// unservedFindings warns about an Ingress that no controller serves. Other problems of an Ingress with a foreign class are left
// to the controller of that class. If each class has its own processes, those of the default class speak for all.
func (r AdminRestrictions) unservedFindings(ing *model.Ingress, c *IngressClassObject) model.Findings {
	class := ing.Class
	own := r.IngressClass == "" || r.IngressClass == ing.Class
	switch {
	case !own && (r.IngressClass != DefaultIngressClass || len(ing.Addrs)+len(ing.Hostnames) > 0):
		// With an address, its class is probably taken over by other pods.
	case r.IngressClass == class && c != nil:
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
