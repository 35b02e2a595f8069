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
func (h *host) addSecurity(all []*model.Ingress) {
	oldest := slices.IndexFunc(all, func(i *model.Ingress) bool { return i.Canary == nil && hasRules(i, h.key) })
	if oldest < 0 || !h.ruled {
		return
	}
	t := model.HostTLS{Class: all[oldest].Settings()}
	if h.security != nil { // an alias has that of its host
		t = *h.security
	}
	all = slices.DeleteFunc(slices.Clone(all), func(i *model.Ingress) bool {
		named := func(r model.IngressRule) bool { return !r.Alias && hostKey(r.Host) == h.key }
		return i.Policy().TLS == nil || !slices.ContainsFunc(i.Rules, named) && (len(i.Rules) > 0 || h.key != "")
	})
	for _, i := range all {
		switch suites := i.Policy().TLS.Suites; {
		case i.Canary != nil || suites == 0:
		case h.handshake != nil && h.handshake.Suites != suites:
			h.note(i.Name, model.SettingIgnored.Findingf("annotation ssl-ciphers has no effect, because another namespace "+
				"has older %s", h.title()))
		default:
			t.Suites = cmp.Or(t.Suites, suites)
		}
	}
	t.Clients = cmp.Or(t.Clients, h.clientAuth(all))
	if t.Clients != nil || t.Suites != 0 || t.Class != nil && !t.Class.TLS.IsZero() {
		h.security = new(t)
	}
	if len(all) > 0 {
		h.secureBackends(all)
	}
}

// clientAuth returns the settings for the client certificates of the host; nil if it has none.
func (h *host) clientAuth(all []*model.Ingress) (chosen *model.ClientAuth) {
	var by *model.Ingress
	for _, i := range all {
		switch a := i.Policy().TLS.Clients; {
		case a == nil:
		case h.handshake != nil && !h.handshake.Clients.Asks():
			h.closeAll(i, "other namespaces have rules without a host too")
		case chosen == nil:
			chosen, by = a, i
		case a.Equal(*chosen):
		case i.Adopted && by.Adopted && (byNginxAge(i, by) < 0 || !h.hasPaths(by)) && h.hasPaths(i):
			// ingress-nginx chooses i, so the stricter of the two counts.
			if a.Includes(*chosen) {
				chosen, by = a, i
			} else if h.unlike(by, "takes the annotations auth-tls-* of Ingress %s", i.Name); !chosen.Includes(*a) {
				h.closeAll(i, fmt.Sprintf("Ingress %s has other annotations auth-tls-* for this host", by.Name))
			}
		case i.Adopted:
			h.note(i.Name, model.SettingIgnored.Sharedf("the annotations auth-tls-* have no effect for %s, because those of "+
				"the older Ingress %s count for all its paths; write the same in both", h.title(), by.Name))
		default:
			h.closeWhere(i, fmt.Sprintf("the older Ingress %s has other annotations auth-tls-* for this host", by.Name),
				func(r *rule) bool {
					return r.of == i || slices.ContainsFunc(r.Backends, func(b table.Backend) bool {
						return b.Source == Ref(i.Name)
					})
				})
		}
	}
	if !chosen.Asks() {
		return chosen
	}
	h.closeWhere(by, "impossible with ssl-passthrough", func(r *rule) bool { return r.Passthrough })
	plain := func(r *rule) bool {
		when := r.of.Policy().HTTPS
		return when == model.RedirectNever || when == model.RedirectTLSHosts && h.tls == nil
	}
	if chosen.Mode == model.ClientRequired && chosen.Subject == nil && slices.ContainsFunc(h.all(), plain) {
		h.note(by.Name, model.ProtectionWeak.Sharedf("requests for %s over plain HTTP need no client certificate; add the "+
			"host to spec.tls, and do not turn ssl-redirect off", h.title()))
	}
	return chosen
}

func (h *host) hasPaths(i *model.Ingress) bool {
	return slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool {
		return hostKey(r.Host) == h.key && len(r.Paths) > 0
	})
}

func (h *host) closeAll(by *model.Ingress, reason string) {
	h.closeUnruled()
	h.closeWhere(by, reason, func(*rule) bool { return true })
}

// closeWhere closes some rules, because the client certificates that an Ingress asks for cannot be checked.
func (h *host) closeWhere(by *model.Ingress, reason string, concerned func(*rule) bool) {
	for _, r := range h.all() {
		if r.Closed() || !concerned(r) {
			continue
		}
		p := model.Protection{Annotations: []string{"auth-tls-secret (" + reason + ")"}}
		if r.of != by {
			p.From = &by.Name
		}
		r.close(p)
	}
}

// secureBackends says how each rule uses TLS with its backends.
func (h *host) secureBackends(all []*model.Ingress) {
	for _, r := range h.all() {
		protocol := r.Pool().Upstream.Protocol
		// ingress-nginx has no such settings for gRPC.
		if r.Passthrough || !protocol.TLS() || protocol == model.GRPCS && r.of.Controller != nil {
			continue
		}
		b, ok := h.backendTLS(r, all)
		if !ok {
			continue
		}
		if b.Verify && b.Name == unnamedBackend {
			h.note(r.of.Name, model.ValueInvalid.Sharedf("requests get error 502 unless the certificates of the backends are "+
				"for the name "+
				unnamedBackend+"; write their name into the annotation proxy-ssl-name"))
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

// unnamedBackend is the name that ingress-nginx has for all backends.
const unnamedBackend = "upstream_balancer"

// backendTLS returns the settings for the backends of a rule; ok is false if there are none. As in nginx, each one that
// its Ingress lacks comes from the oldest Ingress of the host that has CAs.
func (h *host) backendTLS(r *rule, all []*model.Ingress) (b model.BackendTLS, ok bool) {
	shared := slices.IndexFunc(all, func(i *model.Ingress) bool {
		return i.Policy().TLS.Backends != nil && i.Policy().TLS.Backends.Authorities != nil &&
			(i.Controller == nil || !i.Controller.TLS.OwnPathsOnly)
	})
	if ok = shared >= 0; ok {
		b = *all[shared].Policy().TLS.Backends
		b.SendName = b.SendName && b.Name != ""
	}
	if p := r.of.Policy().TLS; p != nil && p.Backends != nil {
		own, inherited := *p.Backends, b
		if own.Authorities != nil || !ok {
			b = own
		}
		b.Name, b.SendName, b.Client = cmp.Or(own.Name, inherited.Name), own.SendName, cmp.Or(own.Client, inherited.Client)
		ok = true
	}
	b.Name = cmp.Or(b.Name, unnamedBackend)
	return b, ok
}
