package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addCertificate adds the certificate that an Ingress configures for the host. It does nothing if an older Ingress's
// certificate already applies to that namespace. If the certificate does not cover the host, the default certificate is
// used instead.
func (h *hostBuilder) addCertificate(ing *model.Ingress) {
	entry := findTLSEntry(ing, h.key)
	if entry == nil {
		return
	}

	tls := &table.TLSEntry{
		Certificate:            entry.Certificate,
		Source:                 Ref(ing.Name),
		AppliesToAllNamespaces: ing.SharesHosts,
		HasCatchAllRules:       hasRulesForHost(ing, ""),
	}
	if entry.Secret != "" {
		tls.Secret = ing.Name.Namespace + "/" + entry.Secret
	}

	terminatesTLS := h.passthrough == nil // with passthrough, clients see the backend's certificate
	cert := entry.Certificate
	if terminatesTLS && cert != nil && h.key != "" && !cert.Covers(h.hostname) {
		tls.Certificate = nil
		h.addFinding(ing.Name, model.CertificateUnused.Sharedf("the certificate in Secret %s is for %s, so the default "+
			"certificate is used; create the Secret again with a certificate for %s",
			entry.Secret, strings.Join(cert.Names, ", "), h.describeHost()))
	}

	existing := h.certificates.ForNamespace(ing.Name.Namespace)
	switch {
	case existing == nil:
		h.certificates = h.certificates.Append(tls)
	case terminatesTLS && existing.Secret != tls.Secret:
		h.addFinding(ing.Name, model.CertificateUnused.Findingf(
			"the certificate of %s is that of the older %s; name the same Secret in both",
			h.describeHost(), existing.Source))
	}
}

// findTLSEntry returns the entry of spec.tls that names a host, or nil. If no entry does but the Ingress has rules for
// the host, it falls back to the first entry that, in order of preference:
//
//   - names the host's wildcard,
//   - has a certificate that covers the host (as in ingress-nginx), or
//   - names no hosts.
func findTLSEntry(ing *model.Ingress, key string) *model.IngressTLS {
	entry := tlsEntryForKey(ing, key)
	if entry != nil || !hasRulesForHost(ing, key) {
		return entry
	}

	var wildcard *model.IngressTLS
	if dot := strings.IndexByte(key, '.'); dot > 0 {
		wildcard = tlsEntryForKey(ing, key[dot:])
	}

	hostname := patternForKey(key).Name
	coversHost := func(t model.IngressTLS) bool { return t.Certificate != nil && t.Certificate.Covers(hostname) }
	hasNoHosts := func(t model.IngressTLS) bool { return len(t.Hosts) == 0 }
	return cmp.Or(wildcard, firstTLSEntry(ing, coversHost), firstTLSEntry(ing, hasNoHosts))
}

// tlsEntryForKey returns the first entry of spec.tls that lists the host with this key, or nil.
func tlsEntryForKey(ing *model.Ingress, key string) *model.IngressTLS {
	return firstTLSEntry(ing, func(t model.IngressTLS) bool {
		return slices.ContainsFunc(t.Hosts, func(host string) bool { return hostKey(host) == key })
	})
}

func firstTLSEntry(ing *model.Ingress, matches func(model.IngressTLS) bool) *model.IngressTLS {
	if i := slices.IndexFunc(ing.TLS, matches); i >= 0 {
		return &ing.TLS[i]
	}
	return nil
}
