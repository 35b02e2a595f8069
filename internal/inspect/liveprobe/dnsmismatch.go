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
	if !e.resolvedElsewhere() {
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
	return next, e.result.HTTP == nil && (e.result.Protocol == "tcp" || next.Protocol == e.result.Protocol)
}

// continueWith replaces the result with next, the probed result for the address that the name actually resolved to. It
// carries over the DNS and HTTP steps, which depend on the name.
func (e *evaluator) continueWith(next explain.Result) {
	r := e.result
	steps := e.buildProbeSteps()
	next.Probe.Steps = slices.Insert(next.Probe.Steps, 0, steps[0])
	if last := steps[len(steps)-1]; last.Step == "http" {
		next.Probe.Steps = append(next.Probe.Steps, last)
		if next.Verdict == explain.Delivered && e.isGatewayError() {
			f := e.diagnoseGatewayError(nil)
			next.Verdict = f.verdict
			next.Reason = f.reason
			next.Advice = f.advice
			next.SetDiagnosis(model.Finding{Code: f.code(), Text: f.cause})
		} else if next.Verdict == explain.Delivered && last.Status == 0 {
			next.NotChecked.Add(model.Unchecked.Findingf("the HTTP status: the request got no answer"))
		}
	}

	next.Probe.Steps[0].Differs = true
	next.Probe.CalculatedVerdict = r.Verdict
	next.Probe.CalculatedReason = r.Reason
	next.Reason = strings.TrimSuffix(e.steps.Name+" really leads to Service "+next.Service+"; "+next.Reason, "; ")
	next.To = r.To
	next.Target = r.Target
	*r = next
}
