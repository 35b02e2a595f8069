package route

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// TLSOptions returns the settings for a TLS handshake at a port of Ingresses, and those for the certificate of the
// client, which may be nil. A name that no Ingress has rules for gets the settings of the port's class.
func (p *Plan) TLSOptions(number uint16, sni string) (settings model.TLSOptions, clients *model.ClientAuth) {
	port := p.Port(number)
	if port == nil {
		return settings, nil
	}

	host := port.Host(sni)
	t := hostSecurity(host)
	if p.next != nil {
		t = withdrawSecurity(t, hostSecurity(p.next.Port(number).Host(sni)))
	}
	if t == nil {
		t = &model.HostTLS{}
	}

	class := port.Controller
	known := host != nil && host.Name != ""
	if known {
		class = t.ProxyConfig
	}
	if class != nil {
		settings = class.TLS.TLSOptions
	}
	if t.Suites != 0 {
		settings.Suites = t.Suites
	}

	settings.RejectUnknownSNI = settings.RejectUnknownSNI && !known
	return settings, t.ClientAuth
}

func hostSecurity(h *table.Host) *model.HostTLS {
	if h == nil {
		return nil
	}
	return h.Security
}

// withdrawSecurity returns the settings of a host between the phases: it asks for client certificates as soon as either
// plan does. Each may be nil.
func withdrawSecurity(now, next *model.HostTLS) *model.HostTLS {
	if next != nil && next.ClientAuth.RequestsCertificate() && (now == nil || !now.ClientAuth.RequestsCertificate()) {
		return next
	}
	return now
}
