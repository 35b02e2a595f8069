package liveprobe

import (
	"net"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// explainResolvedAddr calculates a result for the address that the name actually resolved to. It returns true if that
// address is unexpected and belongs to a Service with backends.
func (e *evaluator) explainResolvedAddr(explainer Explainer) (explain.Result, bool) {
	if !e.resolvedToUnexpectedAddr() {
		return explain.Result{}, false
	}

	to := e.observed.Addr.String()
	if port := e.result.Target.Port; port != "" {
		to = net.JoinHostPort(to, port)
	}
	next, err := explainer(to)
	if err != nil || next.Service == "" || len(next.Backends) == 0 {
		return next, false
	}
	// Only a plain connection is followed, not a request through an Ingress or Gateway proxy.
	return next, e.result.HTTP == nil && (e.result.Protocol == "tcp" || next.Protocol == e.result.Protocol)
}

// replaceResult handles a name that resolved to an unexpected Service. It replaces e.result with next, the result of
// probing that Service by address, and copies over the DNS and HTTP steps of the original probe.
func (e *evaluator) replaceResult(next explain.Result) {
	r := e.result
	steps := e.buildProbeSteps()
	// The DNS step comes first, and the HTTP step, if any, last.
	next.Probe.Steps = slices.Insert(next.Probe.Steps, 0, steps[0])
	if last := steps[len(steps)-1]; last.Step == "http" {
		next.Probe.Steps = append(next.Probe.Steps, last)
		if next.Verdict == explain.Delivered && e.isBadGatewayStatus() {
			f := e.diagnoseBadGatewayStatus(nil)
			next.Verdict = f.verdict
			next.Reason = f.reason
			next.Advice = f.advice
			next.SetDiagnosis(model.Finding{Code: f.code(), Text: f.cause})
		} else if next.Verdict == explain.Delivered && last.Status == 0 {
			next.NotChecked.Add(model.Unchecked.Findingf("the HTTP status: the request got no answer"))
		}
	}

	// Mark the DNS step as unexpected, and keep showing the destination that the user asked for.
	next.Probe.Steps[0].ContradictsPrediction = true
	next.Probe.CalculatedVerdict = r.Verdict
	next.Probe.CalculatedReason = r.Reason
	next.Reason = strings.TrimSuffix(e.steps.Name+" really leads to Service "+next.Service+"; "+next.Reason, "; ")
	next.To = r.To
	next.Target = r.Target
	*r = next
}
