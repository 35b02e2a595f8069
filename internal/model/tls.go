package model

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unique"
)

// TLSPolicy is what an Ingress asks of TLS, besides its certificates. It also counts for the other Ingresses of its
// hosts, so package route merges these policies for each host.
type TLSPolicy struct {
	ClientAuth *ClientAuth  // nil: it asks for no client certificates
	BackendTLS *BackendTLS  // nil: it names no Secret for backends
	Suites     CipherSuites // for clients; none: those of the class
	// SecretsByName has its Secrets that are not of type kubernetes.io/tls, and so can only be found by their names.
	SecretsByName []ObjectName
}

// HasClientAuth reports whether the policy, which may be nil, has settings for client certificates.
func (p *TLSPolicy) HasClientAuth() bool { return p != nil && p.ClientAuth != nil }

// Secrets returns the Secrets that the policy, which may be nil, names.
func (p *TLSPolicy) Secrets() (secrets []ObjectName) {
	if p.HasClientAuth() {
		secrets = append(secrets, p.ClientAuth.Secret)
	}
	if p != nil && p.BackendTLS != nil {
		secrets = append(secrets, p.BackendTLS.Secret)
	}
	return secrets
}

// CABundle are the CAs in a Secret. As long as the Secret is unchanged, the pointer stays the same.
type CABundle struct {
	All           *x509.CertPool // clients are told their names
	Roots         *x509.CertPool // the self-signed ones; nil if there is none. As in OpenSSL, a chain must end at one
	Intermediates []*x509.Certificate
	Revocations   []*x509.RevocationList
}

// ClientAuthMode says which clients are let in.
type ClientAuthMode string

// The modes, with the names that they have in nginx.
const (
	ClientAuthRequired     ClientAuthMode = "on"             // those with a valid certificate
	ClientAuthOff          ClientAuthMode = "off"            // all clients; the proxy asks for no certificate
	ClientAuthOptional     ClientAuthMode = "optional"       // also those without a certificate
	ClientAuthOptionalNoCA ClientAuthMode = "optional_no_ca" // also those with a certificate of an unknown CA
)

// ClientAuth checks the certificates of clients.
type ClientAuth struct {
	Secret          ObjectName
	CAs             *CABundle // of the Secret; nil while it is not read, and then no certificate is valid
	Mode            ClientAuthMode
	VerifyDepth     int            // most CAs between a certificate and its root
	Subject         *regexp.Regexp // must match the subject of the certificate; nil: any
	ErrorPage       string         // clients without a valid certificate are redirected there; empty: they get error 400
	PassCertificate bool           // backends get the whole certificate
}

// RequestsCertificate reports whether clients are asked for a certificate. a may be nil.
func (a *ClientAuth) RequestsCertificate() bool { return a != nil && a.Mode != ClientAuthOff }

// IsAsStrictAs reports whether a surely keeps out all the clients that o does.
func (a ClientAuth) IsAsStrictAs(o ClientAuth) bool {
	return a.Secret == o.Secret && (a.Mode == ClientAuthRequired || a.Mode == o.Mode) && a.VerifyDepth <= o.VerifyDepth &&
		(o.Subject == nil || (a.Subject != nil && a.Subject.String() == o.Subject.String()))
}

// Equal reports whether two settings have the same effect.
func (a ClientAuth) Equal(other ClientAuth) bool {
	if a.Subject != nil && other.Subject != nil && a.Subject.String() == other.Subject.String() {
		a.Subject = other.Subject
	}
	return a == other
}

// BackendTLS is how the proxy uses TLS with the backends of an Ingress.
type BackendTLS struct {
	Secret ObjectName
	// CAs and Client are those of the Secret. Either is nil if it has none.
	CAs               *CABundle
	ClientCertificate *Certificate
	Verify            bool
	VerifyDepth       int    // most CAs between a certificate and its root
	ServerName        string // must be in the certificate of a backend
	SendSNI           bool   // as the server name (SNI)
	Versions          TLSVersions
	Suites            CipherSuites // none: the usual ones
}

// BackendTLSRef is a BackendTLS that is the same wherever its content is, so that rules share connections.
type BackendTLSRef struct{ handle unique.Handle[BackendTLS] }

// Ref returns the reference to b.
func (b BackendTLS) Ref() BackendTLSRef { return BackendTLSRef{unique.Make(b)} }

// Get returns the settings; ok is false for the zero value.
func (r BackendTLSRef) Get() (b BackendTLS, ok bool) {
	if r == (BackendTLSRef{}) {
		return b, false
	}
	return r.handle.Value(), true
}

// Compare gives an order that agrees with ==. A handle is printed as the address of its content.
func (r BackendTLSRef) Compare(o BackendTLSRef) int {
	if r == o {
		return 0
	}
	return strings.Compare(fmt.Sprint(r.handle), fmt.Sprint(o.handle))
}

// attributes lists the parts that are set, for people.
func (r BackendTLSRef) attributes() (attrs []string) {
	settings, _ := r.Get()
	if settings.Verify {
		attrs = append(attrs, "verify="+settings.ServerName, "ca="+settings.Secret.String())
	}
	if settings.ClientCertificate != nil {
		attrs = append(attrs, "showsCertificate")
	}
	return attrs
}

// TLSVersions is a set of the versions of TLS that minato speaks. The zero value has both.
type TLSVersions uint8

// The other sets.
const (
	OnlyTLS12 TLSVersions = iota + 1
	OnlyTLS13
)

// Range returns the oldest and the newest version.
func (v TLSVersions) Range() (oldest, newest uint16) {
	switch v {
	case OnlyTLS12:
		return tls.VersionTLS12, tls.VersionTLS12
	case OnlyTLS13:
		return tls.VersionTLS13, tls.VersionTLS13
	}
	return tls.VersionTLS12, tls.VersionTLS13
}

// CipherSuite is a cipher suite of TLS 1.2.
type CipherSuite struct {
	ID   uint16
	Name string // in OpenSSL
}

// KnownCipherSuites are the cipher suites that settings can choose from. All have forward secrecy.
var KnownCipherSuites = [...]CipherSuite{
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256"},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256"},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384"},
	{tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384"},
	{tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305"},
	{tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305"},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, "ECDHE-ECDSA-AES128-SHA"},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, "ECDHE-RSA-AES128-SHA"},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, "ECDHE-ECDSA-AES256-SHA"},
	{tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA, "ECDHE-RSA-AES256-SHA"},
}

// CipherSuites is a set with one bit for each of KnownCipherSuites.
type CipherSuites uint16

// ClientCipherSuites are those that clients can use, as in ingress-nginx. BackendCipherSuites also has those with CBC.
const (
	ClientCipherSuites  CipherSuites = 1<<6 - 1
	BackendCipherSuites CipherSuites = 1<<len(KnownCipherSuites) - 1
)

// IDs returns the numbers of the suites; nil if there is none.
func (s CipherSuites) IDs() (ids []uint16) {
	for i, suite := range KnownCipherSuites {
		if s&(1<<i) != 0 {
			ids = append(ids, suite.ID)
		}
	}
	return ids
}

// TLSOptions narrows what the proxy agrees to with a client. The zero value narrows nothing, and none allows more.
type TLSOptions struct {
	Versions         TLSVersions
	Suites           CipherSuites  // none: ClientCipherSuites
	Curves           []tls.CurveID // none: the usual ones
	NoSessionTickets bool          // sessions are not resumed
	// RejectUnknownSNI refuses the handshake if no Ingress has rules for the server name.
	RejectUnknownSNI bool
	OCSPStapling     bool // the certificate comes with the answer of its OCSP responder
}

// IsZero reports whether h changes nothing.
func (o TLSOptions) IsZero() bool {
	return o.Versions == 0 && o.Suites == 0 && len(o.Curves) == 0 && !o.NoSessionTickets &&
		!o.RejectUnknownSNI && !o.OCSPStapling
}

// Accepts reports whether a handshake with these settings can have a result.
func (h TLSOptions) Accepts(version, suite uint16, curve tls.CurveID) bool {
	oldest, newest := h.Versions.Range()
	return oldest <= version && version <= newest && (len(h.Curves) == 0 || slices.Contains(h.Curves, curve)) &&
		(h.Suites == 0 || version == tls.VersionTLS13 || slices.Contains(h.Suites.IDs(), suite))
}

// ControllerTLS has the keys about TLS in the ConfigMap of ingress-nginx.
type ControllerTLS struct {
	TLSOptions
	AllowCrossNamespace  bool // Ingresses may name the Secrets of other namespaces
	BackendTLSPerIngress bool // the BackendTLS of an Ingress does not count for the other Ingresses of its hosts
}

// HostTLS is what a host asks of the connections of its clients.
type HostTLS struct {
	ProxyConfig *ProxyConfig // nil unless the class of the host was taken over, or has parameters
	Suites      CipherSuites // in place of those of the class; none: the same
	ClientAuth  *ClientAuth  // nil: clients are not asked for certificates
}

// Attributes lists the parts that are set, for people. t may be nil.
func (t *HostTLS) Attributes() (attrs []string) {
	if t == nil || t.ClientAuth == nil {
		return nil
	}
	attrs = []string{"clientCertificate=" + string(t.ClientAuth.Mode), "clientCA=" + t.ClientAuth.Secret.String()}
	if s := t.ClientAuth.Subject; s != nil {
		attrs = append(attrs, "clientSubject="+s.String())
	}
	return attrs
}

// ClientRequirement says what a client needs to be let in, as the end of a sentence; empty if it needs nothing. t may
// be nil.
func (t *HostTLS) ClientRequirement(https bool) (text string) {
	if t == nil || t.ClientAuth == nil {
		return ""
	}

	a := t.ClientAuth
	switch from := "a CA in Secret " + a.Secret.String(); {
	case !https:
		return "; client certificates are not checked over plain HTTP"
	case a.Mode == ClientAuthRequired, a.Mode == ClientAuthOptional && a.Subject != nil:
		text = ", if the client certificate is from " + from
	case a.Mode == ClientAuthOptional:
		text = ", if there is no client certificate, or one from " + from
	case a.Mode == ClientAuthOptionalNoCA:
		text = "; the backend is told whether the client certificate is from " + from
	}

	if a.Subject != nil {
		text += "; its subject must match " + a.Subject.String()
	}
	return text
}

// RefusesAll reports whether no request is let in, because a subject must match and clients show no certificate.
func (t *HostTLS) RefusesAll(https bool) bool {
	return t != nil && t.ClientAuth != nil && t.ClientAuth.Subject != nil &&
		!(https && t.ClientAuth.RequestsCertificate()) &&
		!t.ClientAuth.Subject.MatchString("")
}
