package nginx

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// maxVerifyDepth is the limit of OpenSSL for the length of a chain.
const maxVerifyDepth = 100

// These match the values of auth-tls-error-page: the addresses that ingress-nginx accepts with and without validation,
// and the paths and named locations that it accepts too.
var (
	errorPagePattern            = regexp.MustCompile(`^(https?://)?[A-Za-z0-9.-]+(:\d+)?(/[\w.-]+)*/?$`)
	unvalidatedErrorPagePattern = regexp.MustCompile(`^https?://[!#%-:<-z|~]+$`)
	localErrorPagePattern       = regexp.MustCompile(`^(@[\w-]+|(/[\w.-]+)*/?)$`)
)

// readTLSPolicy reads how the proxy uses TLS with clients and backends.
func (r *reader) readTLSPolicy() {
	p := model.TLSPolicy{
		ClientAuth: r.readClientAuth(),
		BackendTLS: r.readBackendTLS(),
		Suites:     r.getCipherSuites("ssl-ciphers", model.ClientCipherSuites),
	}
	if r.getString("ssl-prefer-server-ciphers") != "" {
		r.reportHint("ssl-prefer-server-ciphers", "minato chooses among the allowed ciphers by their speed on both sides")
	}
	if p.ClientAuth != nil || p.BackendTLS != nil || p.Suites != 0 {
		r.Policy.TLS = &p
	}
}

// getSecretName reads the name of a Secret. ingress-nginx insists on the namespace.
func (r *reader) getSecretName(annotation string) (name model.ObjectName, ok bool) {
	name.Namespace, name.Name, _ = strings.Cut(r.getString(annotation), "/")
	return name, name.Namespace != "" && name.Name != "" && !strings.Contains(name.Name, "/")
}

const secretNameAdvice = "write the namespace and the name of a Secret, as in default/ca"

// getVerifyDepth reads how many CAs may be between a certificate and its root. ingress-nginx reads 0 as 1.
func (r *reader) getVerifyDepth(name string) int { return max(1, r.getInt(name, maxVerifyDepth, 1)) }

// readClientAuth reads the annotations auth-tls-*. It returns nil if they name no Secret.
func (r *reader) readClientAuth() *model.ClientAuth {
	closeHosts := func(name, reason string) {
		r.failClosed(name, "%s", reason)
		r.FailClosedHosts = true
	}
	if r.getString("auth-tls-secret") == "" {
		for _, part := range []string{"verify-client", "verify-depth", "error-page", "match-cn",
			"pass-certificate-to-upstream"} {
			switch name := "auth-tls-" + part; {
			case r.getString(name) == "":
			case r.class != nil || IsOff(r.getString(name)):
				r.reportHint(name, "it has no effect without auth-tls-secret")
			default:
				closeHosts(name, "it needs auth-tls-secret")
			}
		}
		return nil
	}

	a := &model.ClientAuth{
		Mode:            model.ClientAuthRequired,
		VerifyDepth:     r.getVerifyDepth("auth-tls-verify-depth"),
		PassCertificate: r.getBool("auth-tls-pass-certificate-to-upstream"),
	}

	switch mode := model.ClientAuthMode(r.getString("auth-tls-verify-client")); mode {
	case model.ClientAuthRequired, model.ClientAuthOff, model.ClientAuthOptional, model.ClientAuthOptionalNoCA:
		a.Mode = mode
	case "":
	default: // also "Off": only the exact word lets more clients in
		r.reportHint("auth-tls-verify-client", "clients need a certificate; write one of on, off, optional, optional_no_ca")
	}

	switch page := r.getString("auth-tls-error-page"); {
	case page == "":
	case errorPagePattern.MatchString(page),
		r.class != nil && r.class.Flags.NoAnnotationValidation && unvalidatedErrorPagePattern.MatchString(page):
		a.ErrorPage = page
	case r.class != nil && !r.class.Flags.NoAnnotationValidation && !localErrorPagePattern.MatchString(page):
		r.failClosed("auth-tls-error-page", "ingress-nginx refuses this value without --enable-annotation-validation=false")
	default:
		r.reportProblem("auth-tls-error-page", "clients without a valid certificate get error 400; write an address like "+
			"https://example.com/help")
	}

	if subject := r.getString("auth-tls-match-cn"); subject != "" {
		var err error
		if a.Subject, err = regexp.Compile(subject); err != nil || !strings.HasPrefix(subject, "CN=") {
			closeHosts("auth-tls-match-cn", `it is not a regular expression that begins with "CN="`)
		}
	}

	var ok bool
	if a.Secret, ok = r.getSecretName("auth-tls-secret"); !ok {
		closeHosts("auth-tls-secret", secretNameAdvice)
		return nil
	}
	return a
}

// IsOff reports whether a value is one of the words for "off".
func IsOff(value string) bool {
	return slices.Contains([]string{"false", "off", "none", "no", "0", "f"}, strings.ToLower(value))
}

// readBackendTLS reads the annotations proxy-ssl-*. It returns nil if they name no Secret.
func (r *reader) readBackendTLS() *model.BackendTLS {
	b := &model.BackendTLS{
		ServerName:  r.getString("proxy-ssl-name"),
		VerifyDepth: r.getVerifyDepth("proxy-ssl-verify-depth"),
		SendSNI:     r.getEnum("proxy-ssl-server-name", "off", "on") == "on",
		Verify:      r.getEnum("proxy-ssl-verify", "off", "on") == "on",
	}
	if b.SendSNI {
		r.Policy.Upstream.ServerName = b.ServerName
	}

	if r.getString("proxy-ssl-secret") == "" {
		for _, name := range []string{"proxy-ssl-ciphers", "proxy-ssl-protocols"} {
			if r.getString(name) != "" {
				r.reportHint(name, "it has no effect without proxy-ssl-secret")
			}
		}
		if b.Verify && r.class != nil {
			r.reportHint("proxy-ssl-verify", "it has no effect without proxy-ssl-secret, so backends are not verified")
		} else if b.Verify {
			r.failClosed("proxy-ssl-verify", "it needs proxy-ssl-secret")
		}
		return nil
	}

	if b.Verify && r.class != nil && r.getString("proxy-ssl-verify") != "on" {
		b.Verify = false
		r.reportHint("proxy-ssl-verify", `backends are not verified; write "on"`)
	}
	if r.class != nil && r.Policy.Upstream.Protocol == model.GRPCS {
		r.reportHint("proxy-ssl-secret", "it has no effect on backends with the protocol GRPCS")
	}

	b.Suites = r.getCipherSuites("proxy-ssl-ciphers", model.BackendCipherSuites)
	var ok bool
	if b.Versions, ok = r.getTLSVersions("proxy-ssl-protocols"); !ok {
		r.reportHint("proxy-ssl-protocols", "write TLSv1.2, TLSv1.3, or both with a space between them")
	}

	b.Secret, ok = r.getSecretName("proxy-ssl-secret")
	switch {
	case ok:
		return b
	case b.Verify || r.class != nil:
		r.failClosed("proxy-ssl-secret", secretNameAdvice)
	default:
		r.reportProblem("proxy-ssl-secret", secretNameAdvice)
	}
	return nil
}

// tlsVariablePattern matches the variables about TLS whose values the proxy knows.
var tlsVariablePattern = regexp.MustCompile(`^ssl_(protocol|cipher|server_name|session_reused|` +
	`client_(verify|[si]_dn|cert|escaped_cert|serial|fingerprint|v_start|v_end|v_remain))$`)
