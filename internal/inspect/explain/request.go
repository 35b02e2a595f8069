package explain

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Fault classifies a request that fails although its TCP connection is established.
type Fault string

// The faults.
const (
	FaultProtocol    Fault = "protocol"    // the two sides of a hop speak different protocols
	FaultCertificate Fault = "certificate" // clients that verify the certificate reject it
	FaultRedirect    Fault = "redirect"    // redirects loop, or lead to a failure
	FaultHTTPProxy   Fault = "httpProxy"   // the client's HTTP proxy does not forward the request
)

// Code returns the default finding code for the fault. An empty Fault gives model.ProbeFailed.
func (f Fault) Code() model.Code {
	return map[Fault]model.Code{
		FaultProtocol:    model.BackendProtocol,
		FaultCertificate: model.CertificateInvalid,
		FaultRedirect:    model.RedirectLoop,
		FaultHTTPProxy:   model.HTTPProxyUsed,
		"":               model.ProbeFailed,
	}[f]
}

// FailRequest records that the connection is established but the request fails. cause.Fix is put first in the advice.
func (r *Result) FailRequest(fault Fault, reason string, cause model.Finding) {
	r.Refuse(fault.Code(), "%s", reason)
	r.Fault = fault
	r.Doubt = ""
	r.SetRootCause(cause)
	if cause.Fix != "" {
		r.Advice = append([]string{cause.Fix}, r.Advice...)
	}
}

// AppProtocol is the protocol that a client or proxy sends, or that a server expects, at the start of a connection.
type AppProtocol string

// The application protocols.
const (
	PlainHTTP AppProtocol = "plain HTTP"
	TLS       AppProtocol = "TLS"
	H2C       AppProtocol = "HTTP/2 without TLS"
)

// URLProtocol returns the protocol that a client uses for a URL.
func URLProtocol(u *url.URL) AppProtocol {
	if UsesTLS(u) {
		return TLS
	}
	return PlainHTTP
}

// Sender identifies the component that opens a hop and chooses its protocol.
type Sender uint8

// The senders.
const (
	SenderClient      Sender = iota
	SenderPassthrough        // the client, through a proxy with TLS passthrough
	SenderIngress            // a proxy that reads the annotations of ingress-nginx
	SenderGateway
)

// Hop is one connection on the path of a request, such as from a proxy to a backend.
type Hop struct {
	Sender    Sender
	Protocol  AppProtocol
	Object    string // the Ingress or the route that configures the sender
	Uncertain bool   // the sender may have settings that explain does not read
	TLSAdvice string // overrides the usual advice on how to enable TLS to the backend
}

// MismatchFinding returns a finding that the server named by target expects a protocol other than the one that h sends.
// evidence, such as "the pod's probe uses HTTPS", may be empty.
func (h Hop) MismatchFinding(target string, expects AppProtocol, certain bool, evidence string) model.Finding {
	sender := [...]string{"the client", "the client", "the Ingress proxy", "the Gateway"}[h.Sender]
	verb := "expects"
	if !certain {
		verb = "seems to expect"
	}

	cause := fmt.Sprintf("%s sends %s, and %s %s %s", sender, h.Protocol, target, verb, expects)
	if evidence != "" {
		cause += " (" + evidence + ")"
	}
	return model.BackendProtocol.Finding(cause, h.ProtocolAdvice(expects))
}

// ProtocolAdvice returns advice on how to switch the sender to the protocol want.
func (h Hop) ProtocolAdvice(want AppProtocol) string {
	const annotation = "the annotation nginx.ingress.kubernetes.io/backend-protocol"
	switch {
	case want == TLS && h.TLSAdvice != "":
		return h.TLSAdvice
	case h.Sender == SenderClient && want == TLS:
		return "use https://, or a port for plain HTTP"
	case h.Sender == SenderClient && want == H2C:
		return "use a client for gRPC or HTTP/2"
	case h.Sender == SenderClient:
		return "use http://, or a port that serves TLS"
	case h.Sender == SenderPassthrough:
		return "let the proxy terminate TLS instead of passing it through for " + h.Object + ", or give the backend TLS"
	case h.Sender == SenderIngress && want == TLS:
		return "add " + annotation + ": HTTPS to " + h.Object
	case h.Sender == SenderIngress && want == H2C:
		return "set " + annotation + ": GRPC in " + h.Object
	case h.Sender == SenderIngress:
		return "remove " + annotation + " from " + h.Object
	// Only SenderGateway is left from here on.
	case want == TLS:
		return "create a BackendTLSPolicy for the Service"
	case h.Protocol == TLS:
		return "remove the BackendTLSPolicy of this port of the Service"
	case want == H2C:
		return "set `appProtocol: kubernetes.io/h2c` in the port of the Service"
	}
	return "remove the appProtocol from the port of the Service"
}

// ProtocolReason returns the Result.Reason for a FaultProtocol.
func ProtocolReason(d model.Finding) string { return "the protocols differ: " + d.Text }

// ForbiddenReason returns the Result.Reason for a request that source ranges block.
func (r *Result) ForbiddenReason(d model.Finding) string {
	if r.Gateway != nil {
		return "the Gateway answers with error 403: " + d.Text
	}
	return "the Ingress proxy answers with error 403: " + d.Text
}

// CertificateReason returns the Result.Reason for a FaultCertificate.
func CertificateReason(host string, d model.Finding) string {
	return fmt.Sprintf("clients reject the certificate for %s: %s", host, d.Text)
}

// ExpiredCertificateFinding returns the finding for an expired certificate.
func ExpiredCertificateFinding(certificate string, expiredAt time.Time) model.Finding {
	return model.CertificateExpired.Findingf("%s expired on %s", certificate, expiredAt.UTC().Format(time.DateOnly)).
		Fixf("renew the certificate")
}

// maxRedirects is the number of redirects that browsers follow.
const maxRedirects = 20

// TooManyRedirects reports whether browsers give up on a redirect chain. The chain starts with the original URL.
func TooManyRedirects(chain []string) bool { return len(chain)-1 > maxRedirects }

// ShortenURL redacts and truncates a URL for use in a sentence. It drops the query string first, since that often holds
// another URL.
func ShortenURL(u string) string {
	const maxLen = 64
	u = redact.URL(u)
	if len(u) <= maxLen {
		return u
	}
	if page, _, ok := strings.Cut(u, "?"); ok && len(page) < maxLen {
		return page + "?..."
	}
	return strings.ToValidUTF8(u[:maxLen], "") + "..."
}

// ResolveRedirect resolves a Location header against the request URL and normalizes the result. It returns nil unless
// the result is an HTTP or HTTPS URL.
func ResolveRedirect(from *url.URL, location string) *url.URL {
	to, err := from.Parse(location)
	if err != nil || location == "" || to.Hostname() == "" {
		return nil
	}
	if to.Scheme != "http" && to.Scheme != "https" {
		return nil
	}

	defaultPort := ":80"
	if UsesTLS(to) {
		defaultPort = ":443"
	}

	to.User = nil
	to.Fragment = ""
	to.RawFragment = ""
	to.Host = strings.TrimSuffix(strings.ToLower(to.Host), defaultPort)
	if to.Path == "" {
		to.Path = "/"
	}
	return to
}

// RedirectLoopReason returns the Result.Reason for endless redirects. The chain starts with the original URL.
func RedirectLoopReason(chain []string) string {
	if TooManyRedirects(chain) {
		return fmt.Sprintf("too many redirects: browsers give up after %d, from %s to %s and on", maxRedirects,
			ShortenURL(chain[0]), ShortenURL(chain[1]))
	}

	text := "a redirect loop: " + ShortenURL(chain[0])
	for _, u := range chain[1:] {
		text += " -> " + ShortenURL(u)
	}
	return text
}

// FailAfterRedirect copies the failure from next, which is the result of following the redirect.
func (r *Result) FailAfterRedirect(to *url.URL, next Result) {
	r.SetVerdict(next.Verdict, next.Code, "after the redirect to %s: %s", ShortenURL(to.String()), next.Reason)
	r.Fault = FaultRedirect
	r.Doubt = next.Doubt
	r.MissingFact = next.MissingFact
	r.Advice = next.Advice
	r.SetDiagnosis(next.Diagnosis())
	if next.NetworkPolicies != nil {
		r.NetworkPolicies = next.NetworkPolicies
	}
}

// HTTPProxyFinding returns a finding that the client's environment sends an in-cluster request to an HTTP proxy.
func (t ClientTarget) HTTPProxyFinding() model.Finding {
	variable := "http_proxy"
	if UsesTLS(t.URL) {
		variable = "https_proxy"
	}

	host := t.URL.Hostname()
	return model.HTTPProxyUsed.Findingf("%s of the client sends the request to %s, because no_proxy does not cover %s",
		variable, t.HTTPProxy.Host, host).Fixf("add %s to no_proxy of the client, or use a name that no_proxy covers", host)
}
