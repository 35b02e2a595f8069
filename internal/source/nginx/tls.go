package nginx

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// maxDepth is the limit of OpenSSL for the length of a chain.
const maxDepth = 100

// These match the values of auth-tls-error-page: the addresses that ingress-nginx accepts with and without validation,
// and the paths and named locations that it accepts too.
var (
	errorPage      = regexp.MustCompile(`^(https?://)?[A-Za-z0-9.-]+(:\d+)?(/[\w.-]+)*/?$`)
	anyErrorPage   = regexp.MustCompile(`^https?://[!#%-:<-z|~]+$`)
	localErrorPage = regexp.MustCompile(`^(@[\w-]+|(/[\w.-]+)*/?)$`)
)

// tls reads how the proxy uses TLS with clients and backends.
func (r *reader) tls() {
	p := model.TLSPolicy{
		ClientAuth: r.clientAuth(),
		BackendTLS: r.backendTLS(),
		Suites:     r.suites("ssl-ciphers", model.ClientCipherSuites),
	}
	if r.text("ssl-prefer-server-ciphers") != "" {
		r.hint("ssl-prefer-server-ciphers", "minato chooses among the allowed ciphers by their speed on both sides")
	}
	if p.ClientAuth != nil || p.BackendTLS != nil || p.Suites != 0 {
		r.Policy.TLS = &p
	}
}

// secretName reads the name of a Secret. ingress-nginx insists on the namespace.
func (r *reader) secretName(annotation string) (name model.ObjectName, ok bool) {
	name.Namespace, name.Name, _ = strings.Cut(r.text(annotation), "/")
	return name, name.Namespace != "" && name.Name != "" && !strings.Contains(name.Name, "/")
}

const writeSecretName = "write the namespace and the name of a Secret, as in default/ca"

// depth reads how many CAs may be between a certificate and its root. ingress-nginx reads 0 as 1.
func (r *reader) depth(name string) int { return max(1, r.number(name, maxDepth, 1)) }

// clientAuth reads the annotations auth-tls-*. It returns nil if they name no Secret.
func (r *reader) clientAuth() *model.ClientAuth {
	closeHosts := func(name, reason string) {
		r.close(name, "%s", reason)
		r.FailClosedHosts = true
	}
	if r.text("auth-tls-secret") == "" {
		for _, part := range []string{"verify-client", "verify-depth", "error-page", "match-cn",
			"pass-certificate-to-upstream"} {
			switch name := "auth-tls-" + part; {
			case r.text(name) == "":
			case r.class != nil || IsOff(r.text(name)):
				r.hint(name, "it has no effect without auth-tls-secret")
			default:
				closeHosts(name, "it needs auth-tls-secret")
			}
		}
		return nil
	}

	a := &model.ClientAuth{
		Mode:            model.ClientAuthRequired,
		VerifyDepth:     r.depth("auth-tls-verify-depth"),
		PassCertificate: r.flag("auth-tls-pass-certificate-to-upstream"),
	}

	switch mode := model.ClientAuthMode(r.text("auth-tls-verify-client")); mode {
	case model.ClientAuthRequired, model.ClientAuthOff, model.ClientAuthOptional, model.ClientAuthOptionalNoCA:
		a.Mode = mode
	case "":
	default: // also "Off": only the exact word lets more clients in
		r.hint("auth-tls-verify-client", "clients need a certificate; write one of on, off, optional, optional_no_ca")
	}

	switch page := r.text("auth-tls-error-page"); {
	case page == "":
	case errorPage.MatchString(page),
		r.class != nil && r.class.Flags.NoAnnotationValidation && anyErrorPage.MatchString(page):
		a.ErrorPage = page
	case r.class != nil && !r.class.Flags.NoAnnotationValidation && !localErrorPage.MatchString(page):
		r.close("auth-tls-error-page", "ingress-nginx refuses this value without --enable-annotation-validation=false")
	default:
		r.problem("auth-tls-error-page", "clients without a valid certificate get error 400; write an address like "+
			"https://example.com/help")
	}

	if subject := r.text("auth-tls-match-cn"); subject != "" {
		var err error
		if a.Subject, err = regexp.Compile(subject); err != nil || !strings.HasPrefix(subject, "CN=") {
			closeHosts("auth-tls-match-cn", `it is not a regular expression that begins with "CN="`)
		}
	}

	var ok bool
	if a.Secret, ok = r.secretName("auth-tls-secret"); !ok {
		closeHosts("auth-tls-secret", writeSecretName)
		return nil
	}
	return a
}

// IsOff reports whether a value is one of the words for "off".
func IsOff(value string) bool {
	return slices.Contains([]string{"false", "off", "none", "no", "0", "f"}, strings.ToLower(value))
}

// backendTLS reads the annotations proxy-ssl-*. It returns nil if they name no Secret.
func (r *reader) backendTLS() *model.BackendTLS {
	b := &model.BackendTLS{
		ServerName:  r.text("proxy-ssl-name"),
		VerifyDepth: r.depth("proxy-ssl-verify-depth"),
		SendSNI:     r.option("proxy-ssl-server-name", "off", "on") == "on",
		Verify:      r.option("proxy-ssl-verify", "off", "on") == "on",
	}
	if b.SendSNI {
		r.Policy.Upstream.ServerName = b.ServerName
	}

	if r.text("proxy-ssl-secret") == "" {
		for _, name := range []string{"proxy-ssl-ciphers", "proxy-ssl-protocols"} {
			if r.text(name) != "" {
				r.hint(name, "it has no effect without proxy-ssl-secret")
			}
		}
		if b.Verify && r.class != nil {
			r.hint("proxy-ssl-verify", "it has no effect without proxy-ssl-secret, so backends are not verified")
		} else if b.Verify {
			r.close("proxy-ssl-verify", "it needs proxy-ssl-secret")
		}
		return nil
	}

	if b.Verify && r.class != nil && r.text("proxy-ssl-verify") != "on" {
		b.Verify = false
		r.hint("proxy-ssl-verify", `backends are not verified; write "on"`)
	}
	if r.class != nil && r.Policy.Upstream.Protocol == model.GRPCS {
		r.hint("proxy-ssl-secret", "it has no effect on backends with the protocol GRPCS")
	}

	b.Suites = r.suites("proxy-ssl-ciphers", model.BackendCipherSuites)
	var ok bool
	if b.Versions, ok = r.versions("proxy-ssl-protocols"); !ok {
		r.hint("proxy-ssl-protocols", "write TLSv1.2, TLSv1.3, or both with a space between them")
	}

	b.Secret, ok = r.secretName("proxy-ssl-secret")
	switch {
	case ok:
		return b
	case b.Verify || r.class != nil:
		r.close("proxy-ssl-secret", writeSecretName)
	default:
		r.problem("proxy-ssl-secret", writeSecretName)
	}
	return nil
}

// tlsVariable matches the variables about TLS whose values the proxy knows.
var tlsVariable = regexp.MustCompile(`^ssl_(protocol|cipher|server_name|session_reused|` +
	`client_(verify|[si]_dn|cert|escaped_cert|serial|fingerprint|v_start|v_end|v_remain))$`)
