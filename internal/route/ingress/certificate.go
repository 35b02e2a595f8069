package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

func (h *hostBuilder) addTLS(i *model.Ingress) {
	t := findTLSEntry(i, h.key)
	if t == nil {
		return
	}

	shown := h.passthrough == nil // otherwise, clients see that of the backend
	tls := &table.TLS{Certificate: t.Certificate, Source: Ref(i.Name), Shared: i.SharesHosts, AnyHost: hasRulesForHost(i, "")}
	if t.Secret != "" {
		tls.Secret = i.Name.Namespace + "/" + t.Secret
	}

	if c := t.Certificate; shown && c != nil && h.key != "" && !c.Covers(h.hostname) {
		tls.Certificate = nil
		h.addFinding(i.Name, model.CertificateUnused.Sharedf("the certificate in Secret %s is for %s, so the default "+
			"certificate is used; create the Secret again with a certificate for %s", t.Secret, strings.Join(c.Names, ", "),
			h.describeHost()))
	}

	switch have := h.tls.ForNamespace(i.Name.Namespace); {
	case have == nil:
		h.tls = h.tls.Append(tls)
	case shown && have.Secret != tls.Secret:
		h.addFinding(i.Name, model.CertificateUnused.Findingf("the certificate of %s is that of the older %s; name the same "+
			"Secret in both", h.describeHost(),
			have.Source))
	}
}

// findTLSEntry returns the entry of spec.tls for a host, or nil. It names the host. If no entry does, but the Ingress has
// rules for the host, then it is the first one that names its wildcard, that has a valid certificate for it (as in
// ingress-nginx), or that names no hosts.
func findTLSEntry(i *model.Ingress, key string) *model.IngressTLS {
	first := func(fits func(model.IngressTLS) bool) *model.IngressTLS {
		if n := slices.IndexFunc(i.TLS, fits); n >= 0 {
			return &i.TLS[n]
		}
		return nil
	}

	naming := func(key string) *model.IngressTLS {
		return first(func(t model.IngressTLS) bool {
			return slices.ContainsFunc(t.Hosts, func(name string) bool { return hostKey(name) == key })
		})
	}

	named := naming(key)
	if named != nil || !hasRulesForHost(i, key) {
		return named
	}
	if dot := strings.IndexByte(key, '.'); dot > 0 {
		named = naming(key[dot:])
	}

	name := patternForKey(key).Name
	return cmp.Or(named,
		first(func(t model.IngressTLS) bool { return t.Certificate != nil && t.Certificate.Covers(name) }),
		first(func(t model.IngressTLS) bool { return len(t.Hosts) == 0 }))
}
