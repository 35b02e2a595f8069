package filter

import (
	"net/http"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/trust"
	"minato/internal/route/table"
)

// checkHostTLS answers a request whose connection is not as its host wants it. As in nginx, this comes before every
// other answer, and requests over plain HTTP need no certificate.
func (x *exchange) checkHostTLS(q table.Request, host *model.HostTLS) (answered bool) {
	x.clientAuth = host.ClientAuth
	defer func() {
		if answered {
			x.applyProxyConfig(host.ProxyConfig)
			x.allowHSTS = false // ingress-nginx sends Strict-Transport-Security only with the answers of paths
		}
	}()

	if s := x.in.Conn.Session; s != nil {
		known := x.routes.Plan.Port(q.Port).ServesHost(q.SNI)
		own := known && q.SNI == q.Host
		if (!own && !canShareSession(s, known, host)) || (x.clientAuth.RequestsCertificate() && known && !(own && s.CertRequested)) {
			x.response.CloseConn = q.SNI == q.Host // the connection is older than the settings
			return x.reject(http.StatusMisdirectedRequest, "This host has its own settings for TLS. Open a connection for it.")
		}
		if x.clientAuth.RequestsCertificate() && x.checkClientCert(s) {
			return true
		}
	}

	if x.clientAuth == nil || x.clientAuth.Subject == nil || x.clientAuth.Subject.MatchString(x.tlsVariable("client_s_dn")) {
		return false
	}
	return x.reject(http.StatusForbidden, "This host needs a client certificate with another subject.")
}

// canShareSession reports whether a host takes a connection that was made for another name. As in ingress-nginx, the settings of
// its class are enough. known says that there are rules for that name.
func canShareSession(s *message.TLSSession, known bool, host *model.HostTLS) bool {
	if host.ProxyConfig == nil {
		return true
	}
	h := host.ProxyConfig.TLS.TLSOptions
	if h.Suites != 0 {
		h.Suites |= host.Suites
	}
	return (known || !h.RejectUnknownSNI) && h.Accepts(s.Version, s.CipherSuite, s.Curve)
}

// certVerdictTTL is how long a verdict counts. Certificates and lists of revocations expire while a connection is open.
const certVerdictTTL = time.Minute

// checkClientCert verifies with the CAs that the host has now, whichever it had during the handshake.
func (x *exchange) checkClientCert(s *message.TLSSession) (answered bool) {
	a := x.clientAuth
	text := "This host needs a client certificate."
	if len(s.PeerCertificates) > 0 {
		v := s.Verdict.Load()
		if v == nil || v.ClientAuth != a || x.startTime.Sub(v.VerifiedAt) > certVerdictTTL {
			own := s.PeerCertificates[0]
			v = &message.CertVerdict{
				ClientAuth: a,
				VerifiedAt: x.startTime,
				Failure:    string(trust.VerifyClient(s.PeerCertificates, a, x.startTime)),
				Subject:    trust.FormatDN(own.RawSubject),
				Issuer:     trust.FormatDN(own.RawIssuer),
			}
			s.Verdict.Store(v)
		}

		x.certVerdict = v
		if v.Failure == "" ||
			(a.Mode == model.ClientAuthOptionalNoCA && trust.VerifyError(v.Failure).IsUnknownCA()) {
			return false
		}
		text = "The client certificate is not valid: " + v.Failure + "."
	} else if a.Mode != model.ClientAuthRequired {
		return false
	}

	x.response.CloseConn = true // only a new connection can have another certificate
	if a.ErrorPage != "" {
		return x.redirect(http.StatusFound, a.ErrorPage)
	}
	return x.reject(http.StatusBadRequest, text)
}

// clientCertHeaders describe the certificate of a client, each with a variable of tlsVariable.
var clientCertHeaders = [...]struct{ name, variable string }{
	{"ssl-client-verify", "client_verify"}, {"ssl-client-subject-dn", "client_s_dn"},
	{"ssl-client-issuer-dn", "client_i_dn"}, {"ssl-client-cert", "client_escaped_cert"},
}

// setClientCertHeaders puts the proxy's headers about the client's certificate in place of those that the client has
// written, in any spelling that a server could take for them.
func (x *exchange) setClientCertHeaders(h *message.Header) {
	if x.clientAuth == nil {
		return
	}

	for _, header := range clientCertHeaders {
		*h = slices.DeleteFunc(*h, func(f message.Field) bool {
			return isHeaderAlias(f.Name, header.name)
		})
		if header.name == "ssl-client-cert" && !x.clientAuth.PassCertificate {
			continue
		}
		if value := x.tlsVariable(header.variable); value != "" {
			h.Add(header.name, value)
		}
	}
}
