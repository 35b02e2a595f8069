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

// TLSPolicy holds the TLS settings of an Ingress, apart from its certificates. They also affect other Ingresses with
// the same hosts, so package route merges the policies for each host.
type TLSPolicy struct {
	ClientAuth *ClientAuth  // nil if the Ingress does not request client certificates
	BackendTLS *BackendTLS  // nil if the Ingress names no Secret for backends
	Suites     CipherSuites // offered to clients; 0 uses the class's suites
	// SecretsByName lists the referenced Secrets that must be fetched separately, because their type is not
	// kubernetes.io/tls.
	SecretsByName []ObjectName
}

// HasClientAuth reports whether the policy has settings for client certificates. p may be nil.
func (p *TLSPolicy) HasClientAuth() bool { return p != nil && p.ClientAuth != nil }

// Secrets returns the Secrets that the policy refers to. p may be nil.
func (p *TLSPolicy) Secrets() (secrets []ObjectName) {
	if p.HasClientAuth() {
		secrets = append(secrets, p.ClientAuth.Secret)
	}
	if p != nil && p.BackendTLS != nil {
		secrets = append(secrets, p.BackendTLS.Secret)
	}
	return secrets
}

// CABundle holds the CA certificates and revocation lists from a Secret. The pointer stays the same as long as the
// Secret is unchanged.
type CABundle struct {
	AllCAs        *x509.CertPool // all CAs; the handshake sends their names to clients
	Roots         *x509.CertPool // the self-signed CAs, or nil; as in OpenSSL, a chain must end at one of them
	Intermediates []*x509.Certificate
	Revocations   []*x509.RevocationList
}

// ClientAuthMode says how strictly client certificates are checked.
type ClientAuthMode string

// The modes of nginx's ssl_verify_client directive.
const (
	ClientAuthRequired     ClientAuthMode = "on"             // admit only clients with a valid certificate
	ClientAuthOff          ClientAuthMode = "off"            // admit all clients, and request no certificate
	ClientAuthOptional     ClientAuthMode = "optional"       // also admit clients without a certificate
	ClientAuthOptionalNoCA ClientAuthMode = "optional_no_ca" // also admit certificates from an unknown CA
)

// ClientAuth configures the verification of client certificates (mTLS).
type ClientAuth struct {
	Secret          ObjectName
	CAs             *CABundle // nil until the Secret is read; no certificate is valid until then
	Mode            ClientAuthMode
	VerifyDepth     int            // maximum number of CAs between a certificate and its root
	Subject         *regexp.Regexp // must match the certificate's subject; nil accepts any subject
	ErrorPage       string         // redirect target for clients without a valid certificate; if empty, they get a 400
	PassCertificate bool           // send the whole certificate to the backends
}

// RequestsCertificate reports whether clients are asked for a certificate. a may be nil.
func (a *ClientAuth) RequestsCertificate() bool { return a != nil && a.Mode != ClientAuthOff }

// RequiresCertificate reports whether clients without a certificate are rejected. a may be nil.
func (a *ClientAuth) RequiresCertificate() bool { return a != nil && a.Mode == ClientAuthRequired }

// IsAsStrictAs reports whether a is certain to reject every client that other rejects.
func (a ClientAuth) IsAsStrictAs(other ClientAuth) bool {
	modeIsAsStrict := a.Mode == ClientAuthRequired || a.Mode == other.Mode
	if a.Secret != other.Secret || !modeIsAsStrict || a.VerifyDepth > other.VerifyDepth {
		return false
	}
	return other.Subject == nil || (a.Subject != nil && a.Subject.String() == other.Subject.String())
}

// Equal reports whether a and other have the same effect. It compares Subject by its pattern rather than by pointer.
func (a ClientAuth) Equal(other ClientAuth) bool {
	if a.Subject != nil && other.Subject != nil && a.Subject.String() == other.Subject.String() {
		a.Subject = other.Subject
	}
	return a == other
}

// BackendTLS configures TLS between the proxy and the backends of an Ingress.
type BackendTLS struct {
	Secret ObjectName
	// CAs and ClientCertificate are read from Secret. Each is nil if the Secret does not contain it.
	CAs               *CABundle
	ClientCertificate *Certificate
	Verify            bool
	VerifyDepth       int    // maximum number of CAs between a certificate and its root
	ServerName        string // the backend's certificate must be valid for this name
	SendSNI           bool   // send ServerName in the handshake
	Versions          TLSVersions
	Suites            CipherSuites // 0 uses the default suites
}

// BackendTLSRef is a comparable handle for a BackendTLS. Equal settings have equal handles, so routes with the same
// settings share connections.
type BackendTLSRef struct{ handle unique.Handle[BackendTLS] }

// Ref interns b and returns its reference.
func (b BackendTLS) Ref() BackendTLSRef { return BackendTLSRef{handle: unique.Make(b)} }

// Get returns the referenced settings. ok is false for the zero BackendTLSRef.
func (r BackendTLSRef) Get() (b BackendTLS, ok bool) {
	if r == (BackendTLSRef{}) {
		return b, false
	}
	return r.handle.Value(), true
}

// Compare orders handles by their memory address, which is how fmt prints them. The order is arbitrary, but only equal
// handles compare as 0.
func (r BackendTLSRef) Compare(o BackendTLSRef) int {
	if r == o {
		return 0
	}
	return strings.Compare(fmt.Sprint(r.handle), fmt.Sprint(o.handle))
}

// attributes returns a human-readable string for each setting that is in use.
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

// TLSVersions is the set of TLS versions to allow. The zero value allows both supported versions, TLS 1.2 and TLS 1.3.
type TLSVersions uint8

// The values that allow only one TLS version.
const (
	OnlyTLS12 TLSVersions = iota + 1
	OnlyTLS13
)

// Range returns the oldest and the newest allowed version, as constants of package tls.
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
	Name string // the name that OpenSSL uses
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

// CipherSuites is a bit set with one bit for each entry in KnownCipherSuites.
type CipherSuites uint16

// ClientCipherSuites are the suites that clients may use, as in ingress-nginx. BackendCipherSuites also includes the
// CBC suites.
const (
	ClientCipherSuites  CipherSuites = 1<<6 - 1
	BackendCipherSuites CipherSuites = 1<<len(KnownCipherSuites) - 1
)

// IDs returns the IANA numbers of the suites in the set, or nil if the set is empty.
func (s CipherSuites) IDs() (ids []uint16) {
	for i, suite := range KnownCipherSuites {
		if s&(1<<i) != 0 {
			ids = append(ids, suite.ID)
		}
	}
	return ids
}

// TLSOptions restricts the TLS parameters that the proxy negotiates with clients. The zero value adds no restrictions,
// and no option can loosen the defaults.
type TLSOptions struct {
	Versions         TLSVersions
	Suites           CipherSuites  // 0 means ClientCipherSuites
	Curves           []tls.CurveID // empty uses the default curves
	NoSessionTickets bool          // disables session resumption
	// RejectUnknownSNI aborts the handshake if no Ingress has rules for the server name.
	RejectUnknownSNI bool
	OCSPStapling     bool // send the OCSP response along with the certificate
}

// IsZero reports whether no option is set.
func (o TLSOptions) IsZero() bool {
	return o.Versions == 0 && o.Suites == 0 && len(o.Curves) == 0 && !o.NoSessionTickets &&
		!o.RejectUnknownSNI && !o.OCSPStapling
}

// Accepts reports whether the options allow a connection with the given TLS version, cipher suite and curve.
func (o TLSOptions) Accepts(version, suite uint16, curve tls.CurveID) bool {
	oldest, newest := o.Versions.Range()
	if version < oldest || version > newest {
		return false
	}
	if len(o.Curves) > 0 && !slices.Contains(o.Curves, curve) {
		return false
	}

	// The cipher suites of TLS 1.3 are not configurable.
	return o.Suites == 0 || version == tls.VersionTLS13 || slices.Contains(o.Suites.IDs(), suite)
}

// ControllerTLS holds the TLS settings from the ConfigMap of ingress-nginx.
type ControllerTLS struct {
	TLSOptions
	AllowCrossNamespace  bool // Ingresses may refer to Secrets in other namespaces
	BackendTLSPerIngress bool // do not apply BackendTLS to other Ingresses with the same host
}

// HostTLS holds the TLS requirements for client connections to one host.
type HostTLS struct {
	ProxyConfig *ProxyConfig // the settings of the host's IngressClass; may be nil
	Suites      CipherSuites // if not 0, overrides the class's suites
	ClientAuth  *ClientAuth  // nil if clients are not asked for certificates
}

// Attributes returns a human-readable string for each client certificate setting. t may be nil.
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

// ClientRequirement returns text such as ", if the client certificate is from a CA in Secret ns/ca", to append to a
// sentence. It returns "" if the host has no client certificate settings. t may be nil.
func (t *HostTLS) ClientRequirement(https bool) string {
	if t == nil || t.ClientAuth == nil {
		return ""
	}
	if !https {
		return "; client certificates are not checked over plain HTTP"
	}

	auth := t.ClientAuth
	issuer := "a CA in Secret " + auth.Secret.String()
	var text string
	switch {
	// A required subject makes an optional certificate mandatory.
	case auth.Mode == ClientAuthRequired, auth.Mode == ClientAuthOptional && auth.Subject != nil:
		text = ", if the client certificate is from " + issuer
	case auth.Mode == ClientAuthOptional:
		text = ", if there is no client certificate, or one from " + issuer
	case auth.Mode == ClientAuthOptionalNoCA:
		text = "; the backend is told whether the client certificate is from " + issuer
	}

	if auth.Subject != nil {
		text += "; its subject must match " + auth.Subject.String()
	}
	return text
}

// RefusesAllRequests reports whether the host rejects every request. That happens if it requires a certificate with a
// certain subject, but never asks clients for a certificate. t may be nil.
func (t *HostTLS) RefusesAllRequests(https bool) bool {
	if t == nil || t.ClientAuth == nil || t.ClientAuth.Subject == nil {
		return false
	}
	if https && t.ClientAuth.RequestsCertificate() {
		return false
	}
	return !t.ClientAuth.Subject.MatchString("") // without a certificate, the subject is the empty string
}
