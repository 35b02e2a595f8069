package nginx

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// maxVerifyDepth is OpenSSL's limit for the length of a certificate chain.
const maxVerifyDepth = 100

// Patterns for the values of auth-tls-error-page that ingress-nginx accepts: a URL if annotation validation is on, a
// URL if it is off, and a path or named location.
var (
	errorPagePattern            = regexp.MustCompile(`^(https?://)?[A-Za-z0-9.-]+(:\d+)?(/[\w.-]+)*/?$`)
	unvalidatedErrorPagePattern = regexp.MustCompile(`^https?://[!#%-:<-z|~]+$`)
	localErrorPagePattern       = regexp.MustCompile(`^(@[\w-]+|(/[\w.-]+)*/?)$`)
)

// readTLSPolicy reads the annotations for TLS between clients and the proxy, and between the proxy and backends.
func (r *reader) readTLSPolicy() {
	policy := model.TLSPolicy{
		ClientAuth: r.readClientAuth(),
		BackendTLS: r.readBackendTLS(),
		Suites:     r.getCipherSuites("ssl-ciphers", model.ClientCipherSuites),
	}
	if r.getString("ssl-prefer-server-ciphers") != "" {
		r.reportHint("ssl-prefer-server-ciphers", "minato chooses among the allowed ciphers by their speed on both sides")
	}

	if policy.ClientAuth != nil || policy.BackendTLS != nil || policy.Suites != 0 {
		r.Policy.TLS = &policy
	}
}

// getSecretName parses an annotation of the form NAMESPACE/NAME. As in ingress-nginx, the namespace is required.
func (r *reader) getSecretName(annotation string) (name model.ObjectName, ok bool) {
	name.Namespace, name.Name, _ = strings.Cut(r.getString(annotation), "/")
	ok = name.Namespace != "" && name.Name != "" && !strings.Contains(name.Name, "/")
	return name, ok
}

const secretNameAdvice = "write the namespace and the name of a Secret, as in default/ca"

// getVerifyDepth returns how many CAs may be between a certificate and its root. As in ingress-nginx, 0 means 1.
func (r *reader) getVerifyDepth(name string) int {
	return max(1, r.getInt(name, maxVerifyDepth, 1))
}

// failHostsClosed is like failClosed, but affects all paths on the hosts of the Ingress.
func (r *reader) failHostsClosed(name, reason string) {
	r.failClosed(name, "%s", reason)
	r.FailsWholeHostClosed = true
}

// readClientAuth reads the auth-tls-* annotations, which require client certificates. It returns nil if they do not
// name a valid Secret.
func (r *reader) readClientAuth() *model.ClientAuth {
	if r.getString("auth-tls-secret") == "" {
		r.checkClientAuthWithoutSecret()
		return nil
	}

	auth := &model.ClientAuth{
		Mode:            model.ClientAuthRequired,
		VerifyDepth:     r.getVerifyDepth("auth-tls-verify-depth"),
		PassCertificate: r.getBool("auth-tls-pass-certificate-to-upstream"),
	}

	mode := model.ClientAuthMode(r.getString("auth-tls-verify-client"))
	switch mode {
	case model.ClientAuthRequired, model.ClientAuthOff, model.ClientAuthOptional, model.ClientAuthOptionalNoCA:
		auth.Mode = mode
	case "":
	default: // any other value, even "Off", keeps requiring a client certificate
		r.reportHint("auth-tls-verify-client", "clients need a certificate; write one of on, off, optional, optional_no_ca")
	}

	auth.ErrorPage = r.readClientAuthErrorPage()

	if subject := r.getString("auth-tls-match-cn"); subject != "" {
		pattern, err := compileAnnotationRegex(subject)
		if err != nil || !strings.HasPrefix(subject, "CN=") {
			r.failHostsClosed("auth-tls-match-cn", `it is not a regular expression that begins with "CN="`)
		}
		auth.Subject = pattern
	}

	secret, ok := r.getSecretName("auth-tls-secret")
	if !ok {
		r.failHostsClosed("auth-tls-secret", secretNameAdvice)
		return nil
	}
	auth.Secret = secret
	return auth
}

// checkClientAuthWithoutSecret handles an Ingress that has auth-tls-* annotations but no auth-tls-secret. ingress-nginx
// ignores those annotations. minato's own classes make the hosts fail closed, unless the annotation's value is "off" or
// similar.
func (r *reader) checkClientAuthWithoutSecret() {
	suffixes := []string{"verify-client", "verify-depth", "error-page", "match-cn", "pass-certificate-to-upstream"}
	for _, suffix := range suffixes {
		name := "auth-tls-" + suffix
		value := r.getString(name)
		if value == "" {
			continue
		}

		if r.takenOverClass != nil || IsOff(value) {
			r.reportHint(name, "it has no effect without auth-tls-secret")
		} else {
			r.failHostsClosed(name, "it needs auth-tls-secret")
		}
	}
}

// readClientAuthErrorPage returns the URL to which clients without a valid certificate are redirected, or "" if
// auth-tls-error-page is not set or unusable.
func (r *reader) readClientAuthErrorPage() string {
	page := r.getString("auth-tls-error-page")
	if page == "" {
		return ""
	}

	validationDisabled := r.takenOverClass != nil && r.takenOverClass.Flags.NoAnnotationValidation
	if errorPagePattern.MatchString(page) || (validationDisabled && unvalidatedErrorPagePattern.MatchString(page)) {
		return page
	}

	// A value that ingress-nginx rejects makes the Ingress fail closed. Any other unusable value is only reported.
	if r.isValidationEnabled() && !localErrorPagePattern.MatchString(page) {
		r.failClosed("auth-tls-error-page", "ingress-nginx refuses this value without --enable-annotation-validation=false")
	} else {
		r.reportProblem("auth-tls-error-page", "clients without a valid certificate get error 400; write an address like "+
			"https://example.com/help")
	}
	return ""
}

// IsOff reports whether value is one of the usual words for "off", ignoring case.
func IsOff(value string) bool {
	return slices.Contains([]string{"false", "off", "none", "no", "0", "f"}, strings.ToLower(value))
}

// readBackendTLS reads the proxy-ssl-* annotations. It returns nil if they do not name a valid Secret.
func (r *reader) readBackendTLS() *model.BackendTLS {
	backend := &model.BackendTLS{
		ServerName:  r.getString("proxy-ssl-name"),
		VerifyDepth: r.getVerifyDepth("proxy-ssl-verify-depth"),
		SendSNI:     r.getEnum("proxy-ssl-server-name", "off", "on") == "on",
		Verify:      r.getEnum("proxy-ssl-verify", "off", "on") == "on",
	}
	if backend.SendSNI {
		r.Policy.Upstream.ServerName = backend.ServerName
	}

	if r.getString("proxy-ssl-secret") == "" {
		for _, name := range []string{"proxy-ssl-ciphers", "proxy-ssl-protocols"} {
			if r.getString(name) != "" {
				r.reportHint(name, "it has no effect without proxy-ssl-secret")
			}
		}
		// Backends cannot be verified without the CAs in the Secret. ingress-nginx then skips verification, and so does a
		// class taken over from it. minato's own classes fail closed.
		if backend.Verify && r.takenOverClass != nil {
			r.reportHint("proxy-ssl-verify", "it has no effect without proxy-ssl-secret, so backends are not verified")
		} else if backend.Verify {
			r.failClosed("proxy-ssl-verify", "it needs proxy-ssl-secret")
		}
		return nil
	}

	// ingress-nginx accepts "on" only in lower case.
	if backend.Verify && r.takenOverClass != nil && r.getString("proxy-ssl-verify") != "on" {
		backend.Verify = false
		r.reportHint("proxy-ssl-verify", `backends are not verified; write "on"`)
	}
	if r.takenOverClass != nil && r.Policy.Upstream.Protocol == model.GRPCS {
		r.reportHint("proxy-ssl-secret", "it has no effect on backends with the protocol GRPCS")
	}

	backend.Suites = r.getCipherSuites("proxy-ssl-ciphers", model.BackendCipherSuites)
	versions, ok := r.getTLSVersions("proxy-ssl-protocols")
	if !ok {
		r.reportHint("proxy-ssl-protocols", "write TLSv1.2, TLSv1.3, or both with a space between them")
	}
	backend.Versions = versions

	backend.Secret, ok = r.getSecretName("proxy-ssl-secret")
	if ok {
		return backend
	}
	// proxy-ssl-secret is malformed, so fail closed. The exception is minato's own classes with proxy-ssl-verify off.
	if backend.Verify || r.takenOverClass != nil {
		r.failClosed("proxy-ssl-secret", secretNameAdvice)
	} else {
		r.reportProblem("proxy-ssl-secret", secretNameAdvice)
	}
	return nil
}

// tlsVariablePattern matches the TLS variables that the proxy can evaluate.
var tlsVariablePattern = regexp.MustCompile(`^ssl_(protocol|cipher|server_name|session_reused|` +
	`client_(verify|[si]_dn|cert|escaped_cert|serial|fingerprint|v_start|v_end|v_remain))$`)
