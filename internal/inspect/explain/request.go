package explain

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Fault is the kind of a failure above TCP.
type Fault string

// The faults.
const (
	FaultProtocol    Fault = "protocol"    // the two ends of a hop speak different protocols
	FaultCertificate Fault = "certificate" // a client that verifies it rejects it
	FaultRedirect    Fault = "redirect"    // redirects run in a circle, or lead to a failure
	FaultHTTPProxy   Fault = "httpProxy"   // the proxy in the client's environment does not pass the request on
)

// Code returns the code of a failure whose diagnosis has none. Without a fault, only a probe has seen the failure.
func (f Fault) Code() model.Code {
	return map[Fault]model.Code{
		FaultProtocol:    model.BackendProtocol,
		FaultCertificate: model.CertificateInvalid,
		FaultRedirect:    model.RedirectLoop,
		FaultHTTPProxy:   model.HTTPProxyUsed,
		"":               model.ProbeFailed,
	}[f]
}

// FailRequest refuses a request whose connection arrives. Its cure becomes the first advice.
func (r *Result) FailRequest(fault Fault, reason string, cause model.Finding) {
	r.Refuse(fault.Code(), "%s", reason)
	r.Fault = fault
	r.Doubt = ""
	r.SetRootCause(cause)
	if cause.Fix != "" {
		r.Advice = append([]string{cause.Fix}, r.Advice...)
	}
}

// AppProtocol is what one end of a hop sends or expects first.
type AppProtocol string

// The wires.
const (
	PlainHTTP AppProtocol = "plain HTTP"
	TLS       AppProtocol = "TLS"
	H2C       AppProtocol = "HTTP/2 without TLS"
)

// URLProtocol returns what a client sends for a URL.
func URLProtocol(u *url.URL) AppProtocol {
	if UsesTLS(u) {
		return TLS
	}
	return PlainHTTP
}

// Sender is the program that chooses the protocol of a hop.
type Sender uint8

// The senders.
const (
	SenderClient      Sender = iota
	SenderPassthrough        // the client, through a proxy that leaves TLS alone
	SenderIngress            // a proxy that reads the annotations of ingress-nginx
	SenderGateway
)

// Hop is one connection on the way of a request.
type Hop struct {
	Sender    Sender
	Protocol  AppProtocol
	Object    string // the Ingress or the route that configures the sender
	Uncertain bool   // the sender may have settings that explain does not read
	TLSAdvice string // how to get TLS to the backend, if the object asks for it in another way than the usual one
}

// MismatchFinding words that a place expects something else than the hop sends. sign says how that is known; it may be
// empty.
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

// ProtocolAdvice says how to make the sender use another protocol.
func (h Hop) ProtocolAdvice(want AppProtocol) string {
	const annotation = "the annotation nginx.ingress.kubernetes.io/backend-protocol"
	switch {
	case want == TLS && h.TLSAdvice != "":
		return h.TLSAdvice
	case h.Sender == SenderClient && want == TLS:
		return "ask with https://, or use a port for plain HTTP"
	case h.Sender == SenderClient && want == H2C:
		return "use a client for gRPC or HTTP/2"
	case h.Sender == SenderClient:
		return "ask with http://, or use a port at which the program has TLS"
	case h.Sender == SenderPassthrough:
		return "let the proxy terminate TLS instead of passing it through for " + h.Object + ", or give the backend TLS"
	case h.Sender == SenderIngress && want == TLS:
		return "add " + annotation + ": HTTPS to " + h.Object
	case h.Sender == SenderIngress && want == H2C:
		return "set " + annotation + ": GRPC in " + h.Object
	case h.Sender == SenderIngress:
		return "remove " + annotation + " from " + h.Object
	case want == TLS:
		return "create a BackendTLSPolicy for the Service"
	case h.Protocol == TLS:
		return "remove the BackendTLSPolicy of this port of the Service"
	case want == H2C:
		return "set `appProtocol: kubernetes.io/h2c` in the port of the Service"
	}
	return "remove the appProtocol from the port of the Service"
}

// ProtocolReason is the reason of a FaultProtocol.
func ProtocolReason(d model.Finding) string { return "the protocols differ: " + d.Text }

// ForbiddenReason is the reason for a request that source ranges keep out.
func ForbiddenReason(d model.Finding) string {
	return "the Ingress proxy answers: error 403: " + d.Text
}

// CertificateReason is the reason of a FaultCertificate.
func CertificateReason(host string, d model.Finding) string {
	return fmt.Sprintf("clients reject the certificate for %s: %s", host, d.Text)
}

// ExpiredCertificateFinding words that a certificate is too old.
func ExpiredCertificateFinding(certificate string, expiredAt time.Time) model.Finding {
	return model.CertificateExpired.Findingf("%s expired on %s", certificate, expiredAt.UTC().Format(time.DateOnly)).
		Fixf("renew the certificate")
}

// maxRedirects is the number of redirects that browsers follow.
const maxRedirects = 20

// TooManyRedirects reports whether browsers give up on a chain of URLs, which begins with the one that was asked for.
func TooManyRedirects(chain []string) bool { return len(chain)-1 > maxRedirects }

// ShortenURL cuts a URL for a sentence, and hides its credentials. The query goes first, since it often holds another
// URL.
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

// ResolveRedirect returns the URL to which a header Location leads from another one; nil if that is none of HTTP.
func ResolveRedirect(from *url.URL, location string) *url.URL {
	to, err := from.Parse(location)
	if err != nil || location == "" || to.Hostname() == "" || (to.Scheme != "http" && to.Scheme != "https") {
		return nil
	}
	to.User = nil
	to.Fragment = ""
	to.RawFragment = ""
	to.Host = strings.ToLower(to.Host)
	to.Host = strings.TrimSuffix(to.Host, map[bool]string{false: ":80", true: ":443"}[UsesTLS(to)])
	if to.Path == "" {
		to.Path = "/"
	}
	return to
}

// RedirectLoopReason is the reason for redirects that do not end. chain begins with the URL that was asked for.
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

// FailAfterRedirect gives a request the failure of the one to which it is redirected.
func (r *Result) FailAfterRedirect(to *url.URL, next Result) {
	r.SetVerdict(next.Verdict, next.Code, "after the redirect to %s: %s", ShortenURL(to.String()), next.Reason)
	r.Fault = FaultRedirect
	r.Doubt = next.Doubt
	r.Unknown = next.Unknown
	r.Advice = next.Advice
	r.SetDiagnosis(next.Diagnosis())
	if next.NetworkPolicies != nil {
		r.NetworkPolicies = next.NetworkPolicies
	}
}

// HTTPProxyFinding words that the environment of a client sends a request for the cluster to a proxy.
func (t ClientTarget) HTTPProxyFinding() model.Finding {
	variable, host := map[bool]string{false: "http_proxy", true: "https_proxy"}[UsesTLS(t.URL)], t.URL.Hostname()
	return model.HTTPProxyUsed.Findingf("%s of the client sends the request to %s, because no_proxy does not cover %s",
		variable, t.HTTPProxy.Host, host).Fixf("add %s to no_proxy of the client, or use a name that no_proxy covers", host)
}
