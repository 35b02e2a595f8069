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

// commitIngresses writes the changed Ingresses to e. It does nothing until the Ingresses, IngressClasses and Secrets
// have all been listed.
func (j *joiner) commitIngresses(e *model.Editor) {
	if !j.Ingresses.isListed || !j.IngressClasses.isListed || !j.Secrets.isListed {
		return
	}

	e.SetDefaultCertificate(j.defaultCertificate())
	stale := j.takeStaleIngresses()
	j.addLateRivals(stale, e)

	before := map[model.IngressName]*model.Ingress{}
	for name := range stale {
		before[name] = e.Ingress(name)
		ing := j.Ingresses.byName[name]
		if ing != nil {
			ing = j.joinIngressOrFailClosed(ing)
			e.SetIngress(j.keepWhileWaiting(e.Ingress(name), ing))
		} else {
			e.DeleteIngress(name)
		}
		j.takenOverRefs.setIngress(name, ing)
	}
	j.markLateHosts(e, before)

	e.SetTakenOverConfigs(j.takenOverConfigs())
	e.SetClassParameters(j.classParameters())

	if !j.ingressesSynced && j.ingressRefsLoaded() {
		j.ingressesSynced = true
		e.SetIngressesSynced()
	}
}

// takeStaleIngresses returns the Ingresses that must be rebuilt, because they or an object that they refer to changed
// since the last call.
func (j *joiner) takeStaleIngresses() map[model.IngressName]struct{} {
	stale := map[model.IngressName]struct{}{}
	changes := j.Ingresses.takeChanges()
	for name, old := range changes {
		j.ingressRefs.replaceIngress(old, j.Ingresses.byName[name])
		j.ingressesByHost.replaceIngress(old, j.Ingresses.byName[name])
		stale[name] = struct{}{}
	}
	j.updateRegexQuota(changes, stale)

	classes := j.IngressClasses.takeChanges()
	secrets := j.Secrets.takeChanges()
	maps.Copy(secrets, j.NamedSecrets.takeChanges())
	passwords := j.PasswordSecrets.takeChanges()
	configMaps := j.IngressConfigMaps.takeChanges()

	addReferrers := func(kind referenceKind, names iter.Seq[model.ObjectName]) {
		for name := range names {
			maps.Copy(stale, j.ingressRefs[reference{kind, name}])
			maps.Copy(stale, j.takenOverRefs.refs[reference{kind, name}])
		}
	}
	addReferrers(refIngressClass, maps.Keys(classes))
	addReferrers(refCertificate, maps.Keys(secrets))
	addReferrers(refPasswordSecret, maps.Keys(passwords))
	addReferrers(refHeadersConfigMap, maps.Keys(configMaps))

	// The parameters of an IngressClass can change with the class itself, or with the ConfigMap that it names.
	if len(classes)+len(configMaps) > 0 {
		changedClasses := j.refreshClassParameters()
		addReferrers(refIngressClass, slices.Values(changedClasses))
	}
	if _, changed := secrets[j.Restrictions.DefaultCertificate]; changed {
		maps.Copy(stale, j.ingressRefs[reference{kind: refDefaultCertificate}])
	}

	// If the settings of a replaced controller have changed, rebuild every Ingress that may use them. This is rare.
	controllersChanged := j.refreshTakenOverSettings(hasKey(classes), hasKey(configMaps), hasKey(secrets))
	if controllersChanged {
		j.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindUDPServices})
		for name, ing := range j.Ingresses.byName {
			if j.Restrictions.TakeOverAll || ing.Class == "" || j.Restrictions.TakesOver(ing.Class) {
				stale[name] = struct{}{}
			}
		}
	}
	return stale
}

// hasKey returns a function that reports whether m contains a name.
func hasKey[T any](m map[model.ObjectName]T) func(model.ObjectName) bool {
	return func(name model.ObjectName) bool {
		_, ok := m[name]
		return ok
	}
}

// lookupSecret returns the named certificate Secret, or a placeholder if it is missing. It never returns nil.
func (j *joiner) lookupSecret(name model.ObjectName) *SecretObject {
	return cmp.Or(j.Secrets.byName[name], j.NamedSecrets.byName[name], MissingSecret(name, nil))
}

// defaultCertificate returns the certificate for hosts without one of their own. If the configured Secret is unusable,
// it returns the reason instead. Both results are zero if no Secret is configured.
func (j *joiner) defaultCertificate() (cert *model.Certificate, problem string) {
	name := j.Restrictions.DefaultCertificate
	if name == (model.ObjectName{}) {
		return nil, ""
	}

	secret := j.lookupSecret(name)
	if secret.Certificate == nil {
		return nil, describeUnusableDefaultCert(secret)
	}
	return secret.Certificate, ""
}

// validRefsIfServed returns those of names that are valid object names, or nil if minato does not serve ing.
func validRefsIfServed(ing *model.Ingress, names ...model.ObjectName) []model.ObjectName {
	if !ing.Served {
		return nil
	}
	return slices.DeleteFunc(names, gateway.IsInvalidName)
}

// ingressRefsLoaded reports whether every object that the Ingresses and the administrator's settings refer to has been
// loaded. Until then, Ingresses with basic authentication fail closed, responses lack headers, and some hosts have the
// wrong certificate.
func (j *joiner) ingressRefsLoaded() bool {
	if !j.controllers.allListed || !j.classRefsLoaded() || !j.NamedSecrets.allLoaded(j.Restrictions.DefaultSecretRefs()) {
		return false
	}

	for _, ing := range j.Ingresses.byName {
		if !j.hasLoadedRefs(j.joinIngressOrFailClosed(ing)) {
			return false
		}
	}
	return true
}

// joinIngress returns a copy of an Ingress with its class resolved. If minato serves the Ingress, the copy also has the
// settings of the class, and the content of the Secrets and ConfigMaps that the Ingress refers to.
func (j *joiner) joinIngress(ing *model.Ingress) *model.Ingress {
	out := *ing
	out.SharesHosts = j.Restrictions.ShareHosts
	out.ExceedsRegexQuota = j.regexQuota.Refuses(ingressRef(ing.Name))
	if ing.Class == "" {
		out.Class = j.classForClasslessIngresses()
	}

	// minato serves its own classes, and the classes that it has taken over from another controller.
	class := j.IngressClasses.byName[model.ObjectName{Name: out.Class}]
	isForeignClass := class == nil || !class.Served
	out.TakenOver = j.Restrictions.TakeOverAll || (j.Restrictions.TakesOver(out.Class) && isForeignClass)
	out.Served = out.TakenOver || (!isForeignClass && j.Restrictions.servesClass(ing.Class))
	if !out.Served {
		out.Findings = j.Restrictions.unservedFindings(ing, class)
		out.Passthrough = false
		return &out
	}

	out.TLS = slices.Clone(ing.TLS)
	if out.TakenOver && isForeignClass {
		j.applyTakenOverSettings(&out)
		j.Restrictions.assignClassAddress(&out)
	}
	j.applyClassParameters(&out)

	// Skip the Ingress if ingress-nginx would have skipped it, for example because of --watch-namespace.
	if reason := exclusionReason(&out); reason != "" {
		out.Served = false
		out.Passthrough = false
		out.Findings = model.Findings{model.ClassUnserved.Sharedf("%s", reason)}
		return &out
	}

	out.NoExternalNames = j.Restrictions.NoExternalNames ||
		(out.TakenOverConfig != nil && out.TakenOverConfig.Flags.NoExternalNames)
	j.restrictPassthrough(&out)
	j.resolveTLSVerification(&out)
	// The remaining steps need Secrets and ConfigMaps, which are not looked up with TakeOverAll.
	if j.Restrictions.TakeOverAll {
		return &out
	}

	j.resolveBasicAuthUsers(&out)
	j.addResponseHeaders(&out)
	j.addAuthRequestHeaders(&out)
	j.resolveCertificates(&out)
	return &out
}

// restrictPassthrough disables TLS passthrough for an Ingress, with a warning, unless the administrator has enabled it.
func (j *joiner) restrictPassthrough(ing *model.Ingress) {
	allowed := j.Restrictions.SSLPassthrough || (ing.TakenOverConfig != nil && ing.TakenOverConfig.Flags.SSLPassthrough)
	if !ing.Passthrough || allowed {
		return
	}

	ing.Passthrough = false
	if j.Restrictions.TakeOverAll { // minato is not running yet, so the flag may still be given
		ing.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
			"ssl-passthrough works with the flag --ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough)"))
		return
	}

	ing.Findings.Add(model.SettingIgnored.Sharedf("annotation " + nginx.AnnotationPrefix +
		"ssl-passthrough has no effect without " +
		"the flag --ssl-passthrough of minato (ingress-nginx: --enable-ssl-passthrough), so TLS ends at the proxy"))
}

// resolveCertificates resolves the Secrets in spec.tls of an Ingress, and warns about certificates that cannot be used.
func (j *joiner) resolveCertificates(ing *model.Ingress) {
	usesDefaultCert := func(t model.IngressTLS) bool { return t.Secret == "" }
	if problem := j.defaultCertProblem(ing); problem != "" && slices.ContainsFunc(ing.TLS, usesDefaultCert) {
		ing.Findings.Add(model.SecretUnusable.Sharedf("%s", problem))
	}

	hasDefaultCert := len(j.Restrictions.DefaultSecretRefs()) > 0 ||
		(ing.TakenOverConfig != nil && ing.TakenOverConfig.DefaultCertificate != nil)
	hasHost := func(r model.IngressRule) bool { return r.Host != "" }

	for i := range ing.TLS {
		entry := &ing.TLS[i]
		if usesDefaultCert(*entry) {
			continue
		}

		name := model.ObjectName{Namespace: ing.Name.Namespace, Name: entry.Secret}
		secret := j.lookupSecret(name)
		entry.Certificate = secret.Certificate
		// Only Secrets of type kubernetes.io/tls are watched by default. Any other Secret must be fetched by name.
		entry.NeedsSecretLookup = j.Secrets.byName[name] == nil

		switch {
		case secret.Certificate != nil:
			// If neither this entry nor any rule names a host, clients get the default certificate instead of this one.
			if hasDefaultCert && len(entry.Hosts) == 0 && !slices.ContainsFunc(ing.Rules, hasHost) {
				ing.Findings.Add(model.CertificateUnused.Sharedf("the certificate of --default-ssl-certificate comes before "+
					"Secret %s, because the rules have no host; give them one", entry.Secret))
			}
		case ing.Passthrough:
			// With TLS passthrough, the backend presents its own certificate, so the Secret is not needed.
		case secret.Problem == reasonNoSecret:
			ing.Findings.Add(model.CertificateMissing.Sharedf("there is no Secret %s, so the default certificate is used; "+
				"create it with `kubectl -n %s create secret tls %[1]s --cert=FILE --key=FILE`", entry.Secret, ing.Name.Namespace))
		default:
			ing.Findings.Add(model.CertificateMissing.Sharedf("Secret %s cannot be used (%s), so the default certificate is "+
				"used; create the Secret again from a certificate and its key", entry.Secret, secret.Problem))
		}
	}
}

// defaultCertProblem explains why the default certificate for an Ingress is unusable, or returns "". If the replaced
// ingress-nginx had its own default certificate, that one is checked instead of minato's.
func (j *joiner) defaultCertProblem(ing *model.Ingress) string {
	config := ing.TakenOverConfig
	if config == nil || config.Flags.DefaultCertificate == (model.ObjectName{}) {
		_, problem := j.defaultCertificate()
		return problem
	}

	if config.DefaultCertificate == nil {
		return describeUnusableDefaultCert(j.lookupSecret(config.Flags.DefaultCertificate))
	}
	return ""
}

// CertificateSecretRefs returns the certificate Secrets of an Ingress that must be requested by name, because they are
// not in the list of kubernetes.io/tls Secrets. ing may be nil.
func CertificateSecretRefs(ing *model.Ingress) []model.ObjectName {
	if ing == nil {
		return nil
	}

	var names []model.ObjectName
	if tlsPolicy := ing.Policy().TLS; tlsPolicy != nil {
		names = slices.Clone(tlsPolicy.SecretsByName)
	}
	for _, entry := range ing.TLS {
		if entry.NeedsSecretLookup {
			names = append(names, model.ObjectName{Namespace: ing.Name.Namespace, Name: entry.Secret})
		}
	}
	return validRefsIfServed(ing, names...)
}

// servesClass reports whether this process serves the named IngressClass, given that its controller is minato.
func (r AdminRestrictions) servesClass(class string) bool {
	return r.IngressClass == "" || r.IngressClass == class || r.TakesOver(class)
}

// unservedFindings returns a warning for an Ingress that no controller serves. It returns nil if the Ingress belongs to
// another controller. class is nil if the IngressClass does not exist.
func (r AdminRestrictions) unservedFindings(ing *model.Ingress, class *IngressClassObject) model.Findings {
	// A process that is limited to one class warns only about that class. The process for the default class also warns
	// about the others, but not if the Ingress has an address: other minato pods are probably serving it.
	isResponsible := r.IngressClass == "" || r.IngressClass == ing.Class
	hasAddress := len(ing.Addrs)+len(ing.Hostnames) > 0
	if !isResponsible && (r.IngressClass != model.DefaultIngressClass || hasAddress) {
		return nil
	}

	switch {
	case r.IngressClass == ing.Class && class != nil:
		return model.Findings{model.ClassUnserved.Findingf("minato does not serve this Ingress, because class %q has the "+
			"controller %s; start minato with --take-over-class %[1]s", ing.Class, class.controller)}
	case ing.Class == "":
		return model.Findings{model.ClassUnserved.Findingf("no controller serves this Ingress, because it has no class; " +
			"set spec.ingressClassName (`kubectl get ingressclass` lists the classes)")}
	case class == nil:
		return model.Findings{model.ClassUnserved.Findingf("no controller serves this Ingress, because there is no class "+
			"%q; set spec.ingressClassName to another one (`kubectl get ingressclass` lists them)", ing.Class)}
	}
	return nil
}
