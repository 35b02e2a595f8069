package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addSecurity merges what the Ingresses of a host ask of TLS. As in ingress-nginx, the oldest one with a setting
// decides for all, even if it is a canary.
func (h *hostBuilder) addSecurity(all []*model.Ingress) {
	oldest := slices.IndexFunc(all, func(i *model.Ingress) bool { return i.Canary == nil && hasRulesForHost(i, h.key) })
	if oldest < 0 || !h.hasRules {
		return
	}

	t := model.HostTLS{ProxyConfig: all[oldest].ProxyConfig()}
	if h.security != nil { // an alias has that of its host
		t = *h.security
	}

	all = slices.DeleteFunc(slices.Clone(all), func(i *model.Ingress) bool {
		named := func(r model.IngressRule) bool { return !r.Alias && hostKey(r.Host) == h.key }
		return i.Policy().TLS == nil || (!slices.ContainsFunc(i.Rules, named) && (len(i.Rules) > 0 || h.key != ""))
	})

	for _, i := range all {
		switch suites := i.Policy().TLS.Suites; {
		case i.Canary != nil || suites == 0:
		case h.sharedSecurity != nil && h.sharedSecurity.Suites != suites:
			h.addFinding(i.Name, model.SettingIgnored.Findingf("annotation ssl-ciphers has no effect, because another namespace "+
				"has older %s", h.describeHost()))
		default:
			t.Suites = cmp.Or(t.Suites, suites)
		}
	}

	t.ClientAuth = cmp.Or(t.ClientAuth, h.mergeClientAuth(all))
	if t.ClientAuth != nil || t.Suites != 0 || (t.ProxyConfig != nil && !t.ProxyConfig.TLS.IsZero()) {
		h.security = new(t)
	}
	if len(all) > 0 {
		h.applyBackendTLS(all)
	}
}

// mergeClientAuth returns the settings for the client certificates of the host; nil if it has none.
func (h *hostBuilder) mergeClientAuth(all []*model.Ingress) (chosen *model.ClientAuth) {
	var by *model.Ingress
	for _, i := range all {
		switch a := i.Policy().TLS.ClientAuth; {
		case a == nil:
		case h.sharedSecurity != nil && !h.sharedSecurity.ClientAuth.RequestsCertificate():
			h.failAllClosed(i, "other namespaces have rules without a host too")
		case chosen == nil:
			chosen = a
			by = i
		case a.Equal(*chosen):
		case i.TakenOver && by.TakenOver && (compareNginxAge(i, by) < 0 || !h.hasPaths(by)) && h.hasPaths(i):
			// ingress-nginx chooses i, so the stricter of the two counts.
			if a.IsAsStrictAs(*chosen) {
				chosen = a
				by = i
			} else {
				h.reportNginxDifference(by, "takes the annotations auth-tls-* of Ingress %s", i.Name)
				if !chosen.IsAsStrictAs(*a) {
					h.failAllClosed(i, fmt.Sprintf("Ingress %s has other annotations auth-tls-* for this host", by.Name))
				}
			}
		case i.TakenOver:
			h.addFinding(i.Name, model.SettingIgnored.Sharedf("the annotations auth-tls-* have no effect for %s, because those of "+
				"the older Ingress %s count for all its paths; write the same in both", h.describeHost(), by.Name))
		default:
			h.failRulesClosed(i, fmt.Sprintf("the older Ingress %s has other annotations auth-tls-* for this host", by.Name),
				func(r *ruleBuilder) bool {
					return r.ingress == i || slices.ContainsFunc(r.Backends, func(b table.Backend) bool {
						return b.Source == Ref(i.Name)
					})
				})
		}
	}

	if !chosen.RequestsCertificate() {
		return chosen
	}

	h.failRulesClosed(by, "impossible with ssl-passthrough", func(r *ruleBuilder) bool { return r.Passthrough })
	plain := func(r *ruleBuilder) bool {
		when := r.ingress.Policy().HTTPSRedirect
		return when == model.RedirectNever || (when == model.RedirectTLSHosts && h.tls == nil)
	}
	if chosen.Mode == model.ClientAuthRequired && chosen.Subject == nil && slices.ContainsFunc(h.allRules(), plain) {
		h.addFinding(by.Name, model.ProtectionWeak.Sharedf("requests for %s over plain HTTP need no client certificate; add the "+
			"host to spec.tls, and do not turn ssl-redirect off", h.describeHost()))
	}
	return chosen
}

func (h *hostBuilder) hasPaths(i *model.Ingress) bool {
	return slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool {
		return hostKey(r.Host) == h.key && len(r.Paths) > 0
	})
}

func (h *hostBuilder) failAllClosed(by *model.Ingress, reason string) {
	h.failUnmatchedClosed()
	h.failRulesClosed(by, reason, func(*ruleBuilder) bool { return true })
}

// failRulesClosed closes some rules, because the client certificates that an Ingress asks for cannot be checked.
func (h *hostBuilder) failRulesClosed(by *model.Ingress, reason string, concerned func(*ruleBuilder) bool) {
	for _, r := range h.allRules() {
		if r.FailsClosed() || !concerned(r) {
			continue
		}
		p := model.UnsupportedProtection{Annotations: []string{"auth-tls-secret (" + reason + ")"}}
		if r.ingress != by {
			p.From = &by.Name
		}
		r.failClosed(p)
	}
}

// applyBackendTLS says how each rule uses TLS with its backends.
func (h *hostBuilder) applyBackendTLS(all []*model.Ingress) {
	for _, r := range h.allRules() {
		protocol := r.FirstPool().Upstream.Protocol
		// ingress-nginx has no such settings for gRPC.
		if r.Passthrough || !protocol.UsesTLS() || (protocol == model.GRPCS && r.ingress.TakenOverConfig != nil) {
			continue
		}

		b, ok := h.backendTLSFor(r, all)
		if !ok {
			continue
		}

		if b.Verify && b.ServerName == defaultBackendServerName {
			h.addFinding(r.ingress.Name, model.ValueInvalid.Sharedf("requests get error 502 unless the certificates of the backends are "+
				"for the name "+
				defaultBackendServerName+"; write their name into the annotation proxy-ssl-name"))
		}

		r.Backends = slices.Clone(r.Backends)
		for n := range r.Backends {
			to := &r.Backends[n]
			to.Fallback = to.Fallback.OrZero().OrNil() // a copy
			for _, pool := range []*table.PoolName{&to.Pool, to.Fallback} {
				if !pool.OrZero().IsZero() {
					pool.Upstream.TLS = b.Ref()
				}
			}
		}
	}
}

// defaultBackendServerName is the name that ingress-nginx has for all backends.
const defaultBackendServerName = "upstream_balancer"

// backendTLSFor returns the settings for the backends of a rule; ok is false if there are none. As in nginx, each one that
// its Ingress lacks comes from the oldest Ingress of the host that has CAs.
func (h *hostBuilder) backendTLSFor(r *ruleBuilder, all []*model.Ingress) (b model.BackendTLS, ok bool) {
	shared := slices.IndexFunc(all, func(i *model.Ingress) bool {
		return i.Policy().TLS.BackendTLS != nil && i.Policy().TLS.BackendTLS.CAs != nil &&
			(i.TakenOverConfig == nil || !i.TakenOverConfig.TLS.BackendTLSPerIngress)
	})

	ok = shared >= 0
	if ok {
		b = *all[shared].Policy().TLS.BackendTLS
		b.SendSNI = b.SendSNI && b.ServerName != ""
	}

	if p := r.ingress.Policy().TLS; p != nil && p.BackendTLS != nil {
		own := *p.BackendTLS
		inherited := b
		if own.CAs != nil || !ok {
			b = own
		}
		b.ServerName = cmp.Or(own.ServerName, inherited.ServerName)
		b.SendSNI = own.SendSNI
		b.ClientCertificate = cmp.Or(own.ClientCertificate, inherited.ClientCertificate)
		ok = true
	}

	b.ServerName = cmp.Or(b.ServerName, defaultBackendServerName)
	return b, ok
}
