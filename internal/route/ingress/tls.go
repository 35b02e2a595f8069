package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// mergeTLSSettings merges the TLS annotations of the host's Ingresses. As in ingress-nginx, the oldest Ingress with an
// annotation decides for the whole host, even if it is a canary. Only ssl-ciphers is ignored on a canary.
func (h *hostBuilder) mergeTLSSettings(ingresses []*model.Ingress) {
	oldest := slices.IndexFunc(ingresses, func(ing *model.Ingress) bool {
		return !isCanary(ing) && hasRulesForHost(ing, h.key)
	})
	if oldest < 0 || !h.hasRules {
		return
	}

	security := model.HostTLS{ProxyConfig: ingresses[oldest].ProxyConfig()}
	if h.tlsSettings != nil { // an alias starts with the settings of its main host
		security = *h.tlsSettings
	}

	// The oldest ssl-ciphers annotation wins. Rules without a host must use the ciphers of the oldest namespace.
	withTLS := h.ingressesWithTLSSettings(ingresses)
	for _, ing := range withTLS {
		suites := ing.Policy().TLS.Suites
		if isCanary(ing) || suites == 0 {
			continue
		}
		if h.sharedTLSSettings != nil && h.sharedTLSSettings.Suites != suites {
			h.addFinding(ing.Name, model.SettingIgnored.Findingf(
				"annotation ssl-ciphers has no effect, because another namespace has older %s", h.describeHost()))
			continue
		}
		security.Suites = cmp.Or(security.Suites, suites)
	}

	clientAuth := h.mergeClientAuth(withTLS)
	security.ClientAuth = cmp.Or(security.ClientAuth, clientAuth)

	classHasSettings := security.ProxyConfig != nil && !security.ProxyConfig.TLS.IsZero()
	if security.ClientAuth != nil || security.Suites != 0 || classHasSettings {
		h.tlsSettings = new(security)
	}
	if len(withTLS) > 0 {
		h.applyBackendTLS(withTLS)
	}
}

// ingressesWithTLSSettings returns the Ingresses whose TLS annotations apply to this host. It leaves out those that
// name the host only as an alias.
func (h *hostBuilder) ingressesWithTLSSettings(ingresses []*model.Ingress) []*model.Ingress {
	var result []*model.Ingress
	for _, ing := range ingresses {
		isCatchAll := len(ing.Rules) == 0 && h.key == ""
		if ing.Policy().TLS != nil && (isCatchAll || namesHostDirectly(ing, h.key)) {
			result = append(result, ing)
		}
	}
	return result
}

// mergeClientAuth returns the client certificate settings for the host, or nil if it has none. Where the Ingresses ask
// for conflicting settings, it adds findings or makes rules fail closed.
func (h *hostBuilder) mergeClientAuth(ingresses []*model.Ingress) *model.ClientAuth {
	var chosen *model.ClientAuth
	var chosenBy *model.Ingress
	for _, ing := range ingresses {
		auth := ing.Policy().TLS.ClientAuth
		if auth == nil {
			continue
		}

		// All rules without a host share one TLS handshake, and the oldest namespace decides its settings. If that namespace
		// does not request client certificates, this Ingress cannot check them.
		switch {
		case h.sharedTLSSettings != nil && !h.sharedTLSSettings.ClientAuth.RequestsCertificate():
			h.failAllClosed(ing, "other namespaces have rules without a host too")
		case chosen == nil:
			chosen, chosenBy = auth, ing
		case auth.Equal(*chosen):
			// No conflict.
		case h.nginxPrefersClientAuthOf(ing, chosenBy):
			// ingress-nginx would use this Ingress's settings instead of those chosen so far. Use whichever are stricter. If
			// neither is, fail closed.
			if auth.IsAsStrictAs(*chosen) {
				chosen, chosenBy = auth, ing
				continue
			}
			h.reportNginxDifference(chosenBy, "takes the annotations auth-tls-* of Ingress %s", ing.Name)
			if !chosen.IsAsStrictAs(*auth) {
				h.failAllClosed(ing, fmt.Sprintf("Ingress %s has other annotations auth-tls-* for this host", chosenBy.Name))
			}
		case ing.TakenOver:
			h.addFinding(ing.Name, model.SettingIgnored.Sharedf("the annotations auth-tls-* have no effect for %s, because "+
				"those of the older Ingress %s count for all its paths; write the same in both",
				h.describeHost(), chosenBy.Name))
		default:
			reason := fmt.Sprintf("the older Ingress %s has other annotations auth-tls-* for this host", chosenBy.Name)
			h.failRulesClosed(ing, reason, func(r *ruleBuilder) bool { return r.involvesIngress(ing) })
		}
	}

	// A client certificate cannot be checked on a passthrough connection. chosen may be nil here.
	if chosen.RequestsCertificate() {
		h.failRulesClosed(chosenBy, "impossible with ssl-passthrough", func(r *ruleBuilder) bool { return r.Passthrough })
		h.reportRefusedPlainHTTP(chosenBy, chosen)
	}
	return chosen
}

// nginxPrefersClientAuthOf reports whether ingress-nginx would use the client certificate settings of ing rather than
// those of other. ingress-nginx prefers the oldest Ingress that has paths for the host.
func (h *hostBuilder) nginxPrefersClientAuthOf(ing, other *model.Ingress) bool {
	if !ing.TakenOver || !other.TakenOver || !h.hasPaths(ing) {
		return false
	}
	return compareNginxAge(ing, other) < 0 || !h.hasPaths(other)
}

func (h *hostBuilder) hasPaths(ing *model.Ingress) bool {
	return slices.ContainsFunc(ing.Rules, func(r model.IngressRule) bool {
		return hostKey(r.Host) == h.key && len(r.Paths) > 0
	})
}

// involvesIngress reports whether the rule belongs to ing, or has the canary ing as one of its backends.
func (r *ruleBuilder) involvesIngress(ing *model.Ingress) bool {
	return r.ingress == ing ||
		slices.ContainsFunc(r.Backends, func(b table.Backend) bool { return b.Source == Ref(ing.Name) })
}

// reportRefusedPlainHTTP adds a finding if ingress-nginx serves plain HTTP without the required client certificate.
func (h *hostBuilder) reportRefusedPlainHTTP(ing *model.Ingress, auth *model.ClientAuth) {
	servesPlainHTTP := func(r *ruleBuilder) bool {
		mode := r.ingress.Policy().HTTPSRedirect
		isRedirectOff := mode == model.RedirectNever || (mode == model.RedirectTLSHosts && h.certificates == nil)
		return isRedirectOff && !r.ServesACMEChallenges()
	}
	if auth.RequiresCertificate() && auth.Subject == nil && slices.ContainsFunc(h.allRules(), servesPlainHTTP) {
		h.reportNginxDifference(ing, "serves %s over plain HTTP without a client certificate; add the host to spec.tls, "+
			"and do not turn ssl-redirect off", h.describeHost())
	}
}

// failAllClosed makes the whole host fail closed, because the client certificates that ing asks for cannot be checked.
func (h *hostBuilder) failAllClosed(ing *model.Ingress, reason string) {
	h.restrictUnmatchedPathsTo404()
	h.failRulesClosed(ing, reason, func(*ruleBuilder) bool { return true })
}

// failRulesClosed makes the affected rules fail closed, because the client certificates that ing asks for cannot be
// checked.
func (h *hostBuilder) failRulesClosed(ing *model.Ingress, reason string, affected func(*ruleBuilder) bool) {
	for _, r := range h.allRules() {
		if r.FailsClosed() || !affected(r) {
			continue
		}

		protection := model.UnsupportedProtection{Annotations: []string{"auth-tls-secret (" + reason + ")"}}
		if r.ingress != ing {
			protection.SourceIngress = &ing.Name
		}
		r.failClosed(protection)
	}
}

// applyBackendTLS applies the proxy-ssl-* annotations to all rules that connect to their backends with TLS.
func (h *hostBuilder) applyBackendTLS(ingresses []*model.Ingress) {
	for _, r := range h.allRules() {
		protocol := r.FirstPool().Upstream.Protocol
		if r.Passthrough || !protocol.UsesTLS() {
			continue
		}
		if protocol == model.GRPCS && r.ingress.TakenOverConfig != nil {
			continue // ingress-nginx ignores proxy-ssl-* for gRPC backends
		}

		settings, ok := h.backendTLSFor(r, ingresses)
		if !ok {
			continue
		}

		if settings.Verify && settings.ServerName == defaultBackendServerName {
			h.addFinding(r.ingress.Name, model.ValueInvalid.Sharedf("requests get error 502 unless the certificates of "+
				"the backends are for the name "+defaultBackendServerName+"; write their name into the annotation "+
				"proxy-ssl-name"))
		}
		r.setBackendTLS(settings)
	}
}

// setBackendTLS applies TLS settings to the rule's backends. It copies the backends first, because rules share them.
func (r *ruleBuilder) setBackendTLS(settings model.BackendTLS) {
	r.Backends = slices.Clone(r.Backends)
	for i := range r.Backends {
		backend := &r.Backends[i]
		backend.Fallback = backend.Fallback.OrZero().OrNil() // copy the pool name before changing it; nil stays nil
		for _, pool := range []*table.PoolName{&backend.Pool, backend.Fallback} {
			if !pool.OrZero().IsZero() {
				pool.Upstream.TLS = settings.Ref()
			}
		}
	}
}

// defaultBackendServerName is the TLS server name that ingress-nginx uses for backends if proxy-ssl-name is not set.
const defaultBackendServerName = "upstream_balancer"

// backendTLSFor returns the TLS settings for the backends of a rule; ok is false if there are none. As in nginx, a
// setting that the rule's Ingress lacks is inherited from the host's oldest Ingress that has CA certificates.
func (h *hostBuilder) backendTLSFor(r *ruleBuilder, ingresses []*model.Ingress) (settings model.BackendTLS, ok bool) {
	if i := slices.IndexFunc(ingresses, sharesBackendTLS); i >= 0 {
		settings = *ingresses[i].Policy().TLS.BackendTLS
		settings.SendSNI = settings.SendSNI && settings.ServerName != ""
		ok = true
	}

	// If the rule's own Ingress has CA certificates, its settings replace the inherited ones. Otherwise it overrides only
	// the server name, SNI and the client certificate.
	if tls := r.ingress.Policy().TLS; tls != nil && tls.BackendTLS != nil {
		declared := *tls.BackendTLS
		inherited := settings
		if declared.CAs != nil || !ok {
			settings = declared
		}
		settings.ServerName = cmp.Or(declared.ServerName, inherited.ServerName)
		settings.SendSNI = declared.SendSNI
		settings.ClientCertificate = cmp.Or(declared.ClientCertificate, inherited.ClientCertificate)
		ok = true
	}

	settings.ServerName = cmp.Or(settings.ServerName, defaultBackendServerName)
	return settings, ok
}

// sharesBackendTLS reports whether the backend TLS settings of an Ingress also apply to the host's other Ingresses. ing
// must have TLS settings.
func sharesBackendTLS(ing *model.Ingress) bool {
	settings := ing.Policy().TLS.BackendTLS
	perIngress := ing.TakenOverConfig != nil && ing.TakenOverConfig.TLS.BackendTLSPerIngress
	return settings != nil && settings.CAs != nil && !perIngress
}
