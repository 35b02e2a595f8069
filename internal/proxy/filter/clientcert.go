package filter

import (
	"net/http"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/trust"
	"minato/internal/route"
	"minato/internal/route/table"
)

// checkHostTLS rejects a request whose connection does not meet the TLS requirements of its host, including client
// certificates. As in nginx, this check precedes all other responses.
func (x *exchange) checkHostTLS(req table.Request, host *model.HostTLS) (answered bool) {
	x.clientAuth = host.ClientAuth
	// An error response needs the class's settings too, and applyRule will not run to apply them.
	defer func() {
		if answered {
			x.applyProxyConfig(host.ProxyConfig)
			x.allowHSTS = false // ingress-nginx sends Strict-Transport-Security only once a path has matched
		}
	}()

	if session := x.in.Conn.Session; session != nil {
		if x.isMisdirected(req, session, host) {
			x.response.CloseConn = req.SNI == req.Host // SNI matches, so the host's TLS settings have changed since
			return x.reject(model.CauseMisdirected, http.StatusMisdirectedRequest,
				"This host has its own settings for TLS. Open a connection for it.")
		}
		if x.clientAuth.RequestsCertificate() && x.checkClientCert(session) {
			return true
		}
	}

	// If the host restricts the certificate's subject, check it. Without a certificate, the subject is empty.
	if x.clientAuth == nil || x.clientAuth.Subject == nil {
		return false
	}
	if x.clientAuth.Subject.MatchString(x.tlsVariable("client_s_dn")) {
		return false
	}
	return x.reject(model.CauseDenied, http.StatusForbidden, "This host needs a client certificate with another subject.")
}

// requireTLSForClientCert keeps clients from avoiding a required client certificate by using plain HTTP. It redirects
// them if the rule redirects to HTTPS, and refuses them otherwise.
func requireTLSForClientCert(x *exchange) bool {
	if x.clientAuth == nil || x.in.Conn.TLS {
		return false
	}
	if !x.rule.RefusesPlainHTTP(x.clientAuth, x.path) || x.trustedProxyTerminatedTLS() {
		return false
	}

	if x.requireHTTPS {
		return x.respondWithHTTPSRedirect()
	}
	return x.reject(model.CauseDenied, http.StatusForbidden, "This host needs a client certificate. Use HTTPS.")
}

// trustedProxyTerminatedTLS reports whether a trusted proxy says that the client has used TLS. The scheme alone does
// not prove that, because an ingress-nginx class takes it from any peer.
func (x *exchange) trustedProxyTerminatedTLS() bool {
	if x.scheme != "https" && x.scheme != "wss" {
		return false
	}

	// The port can be 443 only if a load balancer has said so with the PROXY protocol.
	return x.peerIsTrustedProxy() || x.in.Conn.LocalPort == route.DefaultPorts.HTTPS
}

// isMisdirected reports whether the TLS session was negotiated with settings that do not suit the requested host, so
// that the client has to open a new connection.
func (x *exchange) isMisdirected(req table.Request, session *message.TLSSession, host *model.HostTLS) bool {
	knownSNI := x.routes.Plan.Port(req.Port).ServesHost(req.SNI)
	sameHost := knownSNI && req.SNI == req.Host
	if !sameHost && !canReuseTLSSession(session, knownSNI, host) {
		return true
	}

	// A host with client certificates needs a handshake in which the client named this host and was asked for a
	// certificate. A handshake whose SNI matches no host is exempt.
	certRequestedForHost := sameHost && session.CertRequested
	return x.clientAuth.RequestsCertificate() && knownSNI && !certRequestedForHost
}

// canReuseTLSSession reports whether host accepts a TLS session that was negotiated with a different SNI. As in
// ingress-nginx, the session only has to meet the TLS options of the class. knownSNI means that the SNI names a host.
func canReuseTLSSession(session *message.TLSSession, knownSNI bool, host *model.HostTLS) bool {
	if host.ProxyConfig == nil {
		return true
	}

	options := host.ProxyConfig.TLS.TLSOptions
	if !knownSNI && options.RejectUnknownSNI {
		return false
	}
	// If the class restricts the cipher suites, also accept those of the host. Suites is a bit set.
	if options.Suites != 0 {
		options.Suites |= host.Suites
	}
	return options.Accepts(session.Version, session.CipherSuite, session.Curve)
}

// certVerdictTTL is how long the result of verifying a client certificate is cached. It is limited because certificates
// and CRLs can expire while a connection is open.
const certVerdictTTL = time.Minute

// checkClientCert rejects the request if the client certificate is invalid, or is required but missing.
func (x *exchange) checkClientCert(session *message.TLSSession) (answered bool) {
	if len(session.PeerCertificates) == 0 {
		if x.clientAuth.Mode != model.ClientAuthRequired {
			return false
		}
		return x.rejectClientCert("This host needs a client certificate.")
	}

	x.certVerdict = x.verifyClientCert(session)
	failure := x.certVerdict.Failure
	if failure == "" {
		return false
	}
	if x.clientAuth.Mode == model.ClientAuthOptionalNoCA && trust.VerifyError(failure).IsUnknownCA() {
		return false
	}
	return x.rejectClientCert("The client certificate is not valid: " + failure + ".")
}

// verifyClientCert verifies the client certificate against the host's current CAs, which may have changed since the
// handshake. It caches the result in the session.
func (x *exchange) verifyClientCert(session *message.TLSSession) *message.CertVerdict {
	cached := session.Verdict.Load()
	if cached != nil && cached.ClientAuth == x.clientAuth && x.startTime.Sub(cached.VerifiedAt) <= certVerdictTTL {
		return cached
	}

	leaf := session.PeerCertificates[0]
	verdict := &message.CertVerdict{
		ClientAuth: x.clientAuth,
		VerifiedAt: x.startTime,
		Failure:    string(trust.VerifyClient(session.PeerCertificates, x.clientAuth, x.startTime)),
		Subject:    trust.FormatDN(leaf.RawSubject),
		Issuer:     trust.FormatDN(leaf.RawIssuer),
	}
	session.Verdict.Store(verdict)
	return verdict
}

// rejectClientCert redirects to the host's error page if it has one, and responds with 400 otherwise.
func (x *exchange) rejectClientCert(reason string) bool {
	x.response.CloseConn = true // the client needs a new connection to present another certificate
	if x.clientAuth.ErrorPage != "" {
		x.recordCause(model.CauseDenied)
		return x.redirect(http.StatusFound, x.clientAuth.ErrorPage)
	}
	return x.reject(model.CauseDenied, http.StatusBadRequest, reason)
}

// clientCertHeaders lists the headers that describe the client certificate, and the tlsVariable for each value.
var clientCertHeaders = [...]struct{ name, variable string }{
	{name: "ssl-client-verify", variable: "client_verify"},
	{name: "ssl-client-subject-dn", variable: "client_s_dn"},
	{name: "ssl-client-issuer-dn", variable: "client_i_dn"},
	{name: "ssl-client-cert", variable: "client_escaped_cert"},
}

// isClientCertHeader reports whether a server could mistake name for one of clientCertHeaders.
func isClientCertHeader(name string) bool {
	if len(name) < len("ssl-client-cert") || name[1]|0x20 != 's' { // few other names pass this quick test
		return false
	}

	for _, header := range &clientCertHeaders {
		if isHeaderAlias(name, header.name) {
			return true
		}
	}
	return false
}

// setClientCertHeaders sets the ssl-client-* headers in h if the host uses client certificates. It first removes any
// that the client sent, in every spelling that a server could mistake for them.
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
