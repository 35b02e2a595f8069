package route

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// TLSOptions returns the handshake settings for a server name on an Ingress port, and the client certificate settings,
// which may be nil. A name that no Ingress has rules for gets the settings of the port's class.
func (p *Plan) TLSOptions(number uint16, sni string) (options model.TLSOptions, clientAuth *model.ClientAuth) {
	port := p.Port(number)
	if port == nil {
		return options, nil
	}

	host := port.Host(sni)
	security := hostTLSSettings(host)
	// During an update, request client certificates as soon as the upcoming plan does.
	if p.upcoming != nil {
		nextHost := p.upcoming.Port(number).Host(sni)
		security = interimTLSSettings(security, hostTLSSettings(nextHost))
	}
	if security == nil {
		security = &model.HostTLS{}
	}

	// Use the TLS options of the host's own class. If the name matches only rules without a host, or none, use the options
	// of the port's class.
	class := port.ProxyConfig
	isKnownHost := host != nil && host.Name != ""
	if isKnownHost {
		class = security.ProxyConfig
	}

	if class != nil {
		options = class.TLS.TLSOptions
	}
	if security.Suites != 0 {
		options.Suites = security.Suites
	}
	options.RejectUnknownSNI = options.RejectUnknownSNI && !isKnownHost
	return options, security.ClientAuth
}

func hostTLSSettings(host *table.Host) *model.HostTLS {
	if host == nil {
		return nil
	}
	return host.TLSSettings
}

// interimTLSSettings returns the TLS settings of a host while the plan from Withdraw is in use. Client certificates are
// requested as soon as the current or the next settings request them. Both arguments may be nil.
func interimTLSSettings(current, next *model.HostTLS) *model.HostTLS {
	if !requestsClientCertificate(current) && requestsClientCertificate(next) {
		return next
	}
	return current
}

func requestsClientCertificate(security *model.HostTLS) bool {
	return security != nil && security.ClientAuth.RequestsCertificate()
}
