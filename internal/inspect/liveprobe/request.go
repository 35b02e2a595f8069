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

// clearCalculatedFault takes back a calculated failure above TCP, so that the probe can judge the connection below it.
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

// reconcileFault compares a calculated failure above TCP with the probe. settled says that the probe would have seen it.
func reconcileFault(r *explain.Result, calculated explain.Result, conclusive bool) {
	switch {
	case r.Fails() && r.Fault != calculated.Fault && !(r.Fault == "" && calculated.Fault == explain.FaultProtocol &&
		r.Verdict == explain.Refused && r.Probe.HasHTTPStatus()):
		r.Notef("the calculation also says: %s", calculated.Reason)
	case r.Fails() && r.Fault == explain.FaultRedirect && !slices.Equal(r.Redirects, calculated.Redirects):
	case r.Fails() || !conclusive: // the calculation knows which object to change
		r.Verdict = calculated.Verdict
		r.Reason = calculated.Reason
		r.Doubt = ""
		r.Fault = calculated.Fault
		r.Advice = calculated.Advice
		r.Redirects = calculated.Redirects
		r.SetDiagnosis(calculated.Diagnosis())
	default:
		r.Fault = ""
		r.Reason = r.Reason + ", although the calculation says " + string(calculated.Verdict)
	}

	if p := r.Probe; p != nil {
		p.CalculatedVerdict = ""
		p.CalculatedReason = ""
		if r.Verdict != calculated.Verdict {
			p.CalculatedVerdict = calculated.Verdict
			p.CalculatedReason = calculated.Reason
		}
	}
}

// diagnoseProtocolMismatch returns the failure if a program expects another protocol than it gets. Its verdict is empty otherwise.
func (j *evaluator) diagnoseProtocolMismatch() (f finding) {
	hop, expects, place := j.result.Target.LastHop, j.observed.Expects, j.targetAddr().String()
	switch {
	case expects == "" || j.steps.URL == nil:
		return f
	case j.result.HTTP == nil || (j.observed.Status == 0 && hop.Sender != explain.SenderPassthrough):
		hop = explain.Hop{Protocol: explain.URLProtocol(j.steps.URL)}
	case !j.steps.Behind.IsValid():
	default:
		place = "the backend " + j.steps.Behind.String()
	}

	if hop.Protocol == "" && expects == explain.TLS && j.observed.Status == http.StatusBadRequest {
		return finding{
			verdict: explain.Refused,
			fault:   explain.FaultProtocol,
			certain: true,
			reason:  j.result.ProxyName() + " sends plain HTTP, and " + place + " expects TLS",
			advice:  []string{"tell the controller that the backend speaks HTTPS"},
		}
	}

	// Behind a sidecar, the probe does not talk to the backend itself.
	if hop.Protocol == "" || hop.Protocol == expects || (j.observed.Sidecar != "" && j.result.HTTP != nil) {
		return f
	}

	diagnosis := hop.MismatchFinding(place, expects, true, "")
	if b := j.backends; j.result.HTTP == nil && j.result.Kind != "" && j.steps.Port == 443 && expects == explain.PlainHTTP &&
		len(b) > 0 && b[0].Addr.Port() != 443 {
		diagnosis.Text += fmt.Sprintf(", because Service %s leads it to targetPort %d", j.result.Service, b[0].Addr.Port())
		diagnosis.Fix = "set that targetPort to a port at which the program has TLS, or ask with http://"
	}

	return finding{
		verdict: explain.Refused,
		fault:   explain.FaultProtocol,
		certain: true,
		reason:  explain.ProtocolReason(diagnosis),
		cause:   diagnosis.Text,
		advice:  []string{diagnosis.Fix},
	}
}

// rejectionReason says why a client rejects a certificate even if it trusts the issuer; the cause is empty if it does not.
func (c *Certificate) rejectionReason(host string) (d model.Finding) {
	switch {
	case c == nil:
	case !c.Covers && !c.ByCommonName:
		return model.Finding{
			Text: fmt.Sprintf("the server shows a certificate for %s, not for %s",
				explain.SummarizeList(c.Names), host),
			Fix: "give the server a certificate for " + host + ", or use one of its names",
		}
	case c.Seen.After(c.NotAfter):
		return explain.ExpiredCertificateFinding("the server's certificate", c.NotAfter)
	case c.Seen.Before(c.NotBefore):
		return model.Finding{
			Text: "the server's certificate is valid only from " +
				c.NotBefore.UTC().Format(time.DateTime) + " UTC",
			Fix: "check the clocks of the client and the issuer",
		}
	}
	return d
}

// follower goes on after the first request as a client does.
type follower struct {
	Prober
	explainer Explainer
}

// probeAboveTCP judges what is left above TCP. It reports whether the probe has seen enough to rule out a calculated fault.
func (f follower) probeAboveTCP(ctx context.Context, r *explain.Result, observed Observations, fault explain.Fault) (bool, error) {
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

	return map[explain.Fault]bool{
		explain.FaultCertificate: observed.Certificate != nil,
		explain.FaultRedirect:    ended,
		explain.FaultProtocol:    observed.Status != 0 && observed.Status != http.StatusBadRequest,
	}[fault], err
}

// checkCertificate fails a request whose certificate is wrong. A failure behind it comes first, because that also hits
// the clients that do not verify.
func checkCertificate(r *explain.Result, c *Certificate) {
	host := r.Target.URL.Hostname()
	if _, notAddr := netip.ParseAddr(host); notAddr != nil && r.Target.Name == "" {
		return // the question names a Gateway for all hosts, so the host is made up
	}

	switch d := c.rejectionReason(host); {
	case d.Text != "" && !r.Fails():
		if r.Doubt != "" {
			r.Notef("%s", r.Doubt)
		}
		r.FailRequest(explain.FaultCertificate, explain.CertificateReason(host, d), d)
		r.Probe.CalculatedVerdict = explain.Delivered
	case c != nil && c.ByCommonName && !r.Fails():
		r.AddDoubt(model.CertificateInvalid.Finding(
			"the certificate has "+host+" only as its common name, which browsers and Go ignore",
			"issue the certificate with a subjectAltName"))
	}
}

// probeViaHTTPProxy sends the request once more, to the proxy that the client's environment names. direct is what it got without.
func (f follower) probeViaHTTPProxy(ctx context.Context, r *explain.Result, direct Observations) error {
	proxy, diagnosis := r.Target.HTTPProxy, r.Target.HTTPProxyFinding()
	s := Steps{
		Name:     proxy.Hostname(),
		IPv6:     r.From.Addr.Is6(),
		Port:     explain.ParsePort(cmp.Or(proxy.Port(), "80")),
		Protocol: "tcp",
		Tries:    1,
		URL:      r.Target.URL,
		ViaProxy: true,
	}
	if a, err := netip.ParseAddr(s.Name); err == nil {
		s.Name = ""
		s.Addr = a
	}

	if proxy.Scheme != "http" || !hostNamePattern.MatchString(s.Name) {
		r.AddDoubt(diagnosis)
		return nil
	}

	observed, err := f.Run(ctx, s)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return err
	}

	o := cmp.Or(observed.HTTP, observed.Name)
	r.Probe.Steps = append(r.Probe.Steps, explain.ProbeStep{
		Step:    "proxy",
		Target:  proxy.Host,
		Outcome: string(o.Outcome),
		Detail:  o.Detail,
		Status:  observed.Status,
	})

	verdict := explain.Refused
	failure := ""
	switch status := observed.Status; {
	case status != 0 && (status == direct.Status || status < 400):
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
	default: // it may want the password, which the probe does not send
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
