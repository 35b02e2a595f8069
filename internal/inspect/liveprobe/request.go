package liveprobe

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// clearCalculatedFault removes a calculated TLS or HTTP fault from r, so that the probe can first evaluate the TCP
// connection on its own.
func clearCalculatedFault(r *explain.Result) {
	if r.Fault != "" {
		r.Verdict = explain.Delivered
		r.Reason = ""
		r.Doubt = ""
		r.Advice = nil
		r.Redirects = nil
		r.SetDiagnosis(model.Finding{})
	}
}

// mergeCalculatedFault decides whether a calculated TLS or HTTP fault still holds after the probe, and updates the
// probed result r. conclusive is true if the probe got far enough to see such a fault.
func mergeCalculatedFault(r *explain.Result, calculated explain.Result, conclusive bool) {
	// A protocol mismatch shows up as an HTTP error response, so such a response confirms a calculated mismatch.
	confirmsMismatch := func() bool {
		return r.Fault == "" && calculated.Fault == explain.FaultProtocol && r.Verdict == explain.Refused &&
			r.Probe.HasHTTPStatus()
	}

	switch {
	case r.Fails() && r.Fault != calculated.Fault && !confirmsMismatch(): // the probe found a different failure
		r.Notef("the calculation also says: %s", calculated.Reason)
	case r.Fails() && r.Fault == explain.FaultRedirect && !slices.Equal(r.Redirects, calculated.Redirects):
		// The real redirects differ from the calculated ones, so keep the probe's result.
	case r.Fails() || !conclusive:
		// The probe confirms the fault, or cannot rule it out. Use the calculated diagnosis, which names the faulty object.
		r.Verdict = calculated.Verdict
		r.Reason = calculated.Reason
		r.Doubt = ""
		r.Fault = calculated.Fault
		r.Advice = calculated.Advice
		r.Redirects = calculated.Redirects
		r.SetDiagnosis(calculated.Diagnosis())
	// The probe has disproved the fault.
	default:
		r.Fault = ""
		r.Reason += ", although the calculation says " + string(calculated.Verdict)
	}

	// Show the calculated verdict only if it differs from the final one.
	if p := r.Probe; p != nil {
		p.CalculatedVerdict = ""
		p.CalculatedReason = ""
		if r.Verdict != calculated.Verdict {
			p.CalculatedVerdict = calculated.Verdict
			p.CalculatedReason = calculated.Reason
		}
	}
}

// diagnoseProtocolMismatch returns a failure if the server expects a different protocol than it receives. Otherwise the
// finding has no verdict.
func (e *evaluator) diagnoseProtocolMismatch() (f finding) {
	hop := e.result.Target.LastHop
	expects := e.observed.ServerProtocol
	place := e.targetAddr().String()
	switch {
	case expects == "" || e.steps.URL == nil:
		return f
	case e.result.HTTP == nil || (e.observed.HTTPStatus == 0 && hop.Sender != explain.SenderPassthrough):
		// The request got no further than the first server, so compare that server with the client's own protocol.
		hop = explain.Hop{Protocol: explain.URLProtocol(e.steps.URL)}
	case !e.steps.ProxyBackend.IsValid():
	default:
		place = "the backend " + e.steps.ProxyBackend.String()
	}

	// It is unknown what the proxy sends, but a TLS backend that answers with status 400 has received plain HTTP.
	if hop.Protocol == "" && expects == explain.TLS && e.observed.HTTPStatus == http.StatusBadRequest {
		return finding{
			verdict:       explain.Refused,
			fault:         explain.FaultProtocol,
			causeObserved: true,
			reason:        e.result.ProxyName() + " sends plain HTTP, and " + place + " expects TLS",
			advice:        []string{"tell the controller that the backend speaks HTTPS"},
		}
	}

	// Behind a sidecar, the probe does not talk to the backend itself.
	if hop.Protocol == "" || hop.Protocol == expects || (e.observed.Sidecar != "" && e.result.HTTP != nil) {
		return f
	}

	diagnosis := hop.MismatchFinding(place, expects, true, "")
	httpsToPlainService := e.result.HTTP == nil && e.result.FrontendKind != "" && e.steps.Port == 443 &&
		expects == explain.PlainHTTP
	if b := e.backends; httpsToPlainService && len(b) > 0 && b[0].Addr.Port() != 443 {
		diagnosis.Text += fmt.Sprintf(", because Service %s leads it to targetPort %d", e.result.Service, b[0].Addr.Port())
		diagnosis.Fix = "set that targetPort to a port that serves TLS, or use http://"
	}

	return finding{
		verdict:       explain.Refused,
		fault:         explain.FaultProtocol,
		causeObserved: true,
		reason:        explain.ProtocolReason(diagnosis),
		cause:         diagnosis.Text,
		advice:        []string{diagnosis.Fix},
	}
}

// rejectionReason explains why a client would reject the certificate even if it trusts the issuer. The finding is empty
// if the certificate is acceptable or nil.
func (c *Certificate) rejectionReason(host string) (d model.Finding) {
	switch {
	case c == nil:
	case !c.CoversHost && !c.MatchesOnlyCommonName:
		return model.Finding{
			Text: fmt.Sprintf("the server shows a certificate for %s, not for %s",
				explain.SummarizeList(c.Names), host),
			Fix: "give the server a certificate for " + host + ", or use one of its names",
		}
	case c.SeenAt.After(c.NotAfter):
		return explain.ExpiredCertificateFinding("the server's certificate", c.NotAfter)
	case c.SeenAt.Before(c.NotBefore):
		return model.Finding{
			Text: "the server's certificate is valid only from " +
				c.NotBefore.UTC().Format(time.DateTime) + " UTC",
			Fix: "check the clocks of the client and the issuer",
		}
	}
	return d
}

// requestFollower does what a real client does after its first request: it follows redirects, and it uses the HTTP
// proxy from the client's environment.
type requestFollower struct {
	Prober
	explainer Explainer
}

// probeTLSAndHTTP checks redirects, the certificate and the client's HTTP proxy. It reports whether the probe saw
// enough to rule out the calculated fault.
func (f requestFollower) probeTLSAndHTTP(
	ctx context.Context, r *explain.Result, observed Observations, fault explain.Fault,
) (bool, error) {
	if r.Target.URL == nil {
		return false, nil
	}

	ended, err := f.followRedirects(ctx, r, observed)
	if err != nil {
		return false, err
	}

	checkCertificate(r, observed.Certificate)
	if r.Target.HTTPProxy != nil && !r.Fails() {
		err = f.probeViaHTTPProxy(ctx, r, observed)
	}

	// Look up whether the probe has the evidence that rules out this kind of fault. Unlisted kinds are never ruled out.
	return map[explain.Fault]bool{
		explain.FaultCertificate: observed.Certificate != nil,
		explain.FaultRedirect:    ended,
		explain.FaultProtocol:    observed.HTTPStatus != 0 && observed.HTTPStatus != http.StatusBadRequest,
	}[fault], err
}

// checkCertificate marks the request as failed if the server's certificate is invalid. If the request has already
// failed for another reason, that reason is kept, because it also affects clients that skip verification.
func checkCertificate(r *explain.Result, c *Certificate) {
	host := r.Target.URL.Hostname()
	if _, err := netip.ParseAddr(host); err != nil && r.Target.Name == "" {
		return // the destination is a Gateway that accepts all hosts, so the host is a placeholder
	}

	d := c.rejectionReason(host)
	switch {
	case d.Text != "" && !r.Fails():
		if r.Doubt != "" {
			r.Notef("%s", r.Doubt)
		}
		r.FailRequest(explain.FaultCertificate, explain.CertificateReason(host, d), d)
		r.Probe.CalculatedVerdict = explain.Delivered
	case c != nil && c.MatchesOnlyCommonName && !r.Fails():
		r.AddDoubt(model.CertificateInvalid.Finding(
			"the certificate has "+host+" only as its common name, which browsers and Go ignore",
			"issue the certificate with a subjectAltName"))
	}
}

// probeViaHTTPProxy repeats the request through the HTTP proxy set in the client's environment. direct holds the
// observations without the proxy.
func (f requestFollower) probeViaHTTPProxy(ctx context.Context, r *explain.Result, direct Observations) error {
	proxy := r.Target.HTTPProxy
	diagnosis := r.Target.HTTPProxyFinding()
	s := Steps{
		Name:         proxy.Hostname(),
		PreferIPv6:   r.From.Addr.Is6(),
		Port:         explain.ParsePort(cmp.Or(proxy.Port(), "80")),
		Protocol:     "tcp",
		Tries:        1,
		URL:          r.Target.URL,
		ViaHTTPProxy: true,
	}
	if a, err := netip.ParseAddr(s.Name); err == nil {
		s.Name = ""
		s.Addr = a
	}

	// The probe supports only http:// proxies with a valid host name. For any other, only warn that the proxy is used.
	if proxy.Scheme != "http" || !hostNamePattern.MatchString(s.Name) {
		r.AddDoubt(diagnosis)
		return nil
	}

	observed, err := f.Run(ctx, s)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return err
	}

	// If no request was sent, report the lookup of the proxy's name.
	o := cmp.Or(observed.HTTP, observed.Lookup)
	r.Probe.Steps = append(r.Probe.Steps, explain.ProbeStep{
		Step:    "proxy",
		Target:  proxy.Host,
		Outcome: string(o.Outcome),
		Detail:  o.Detail,
		Status:  observed.HTTPStatus,
	})

	verdict := explain.Refused
	failure := ""
	status := observed.HTTPStatus
	switch {
	case status != 0 && (status == direct.HTTPStatus || status < 400):
		r.Notef("the request also works through %s, the client's HTTP proxy", proxy.Host)
		return nil
	case status >= 500 || status == http.StatusForbidden || status == http.StatusNotFound:
		failure = fmt.Sprintf("answers with status %d", status)
	case o.Outcome.isFailure():
		verdict = o.Outcome.verdict()
		failure = describeFailure(o, 1)
	case o.Outcome == NotFound:
		verdict = explain.NoSuchName
		failure = "has no address"
	default: // the proxy may require credentials, which the probe does not send
		r.NotChecked.Add(model.UncheckedDetour.Findingf("whether %s passes the client's request on", proxy.Host))
		r.AddDoubt(diagnosis)
		return nil
	}

	r.Advice = nil
	r.Probe.CalculatedVerdict = explain.Delivered
	r.FailRequest(explain.FaultHTTPProxy,
		fmt.Sprintf("the client's HTTP proxy %s %s; without it, the request arrives", proxy.Host, failure), diagnosis)
	r.Verdict = verdict
	return nil
}
