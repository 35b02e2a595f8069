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
func (j *evaluator) explainResolvedAddr(explainer Explainer) (explain.Result, bool) {
	if !j.resolvedElsewhere() {
		return explain.Result{}, false
	}

	to := j.observed.Addr.String()
	if port := j.result.Target.Port; port != "" {
		to = net.JoinHostPort(to, port)
	}
	next, err := explainer(to)
	if err != nil || next.Service == "" || len(next.Backends) == 0 {
		return next, false
	}
	return next, j.result.HTTP == nil && (j.result.Protocol == "tcp" || next.Protocol == j.result.Protocol)
}

// continueWith replaces the result with next, the probed result for the address that the name actually resolved to. It
// carries over the DNS and HTTP steps, which depend on the name.
func (j *evaluator) continueWith(next explain.Result) {
	r := j.result
	steps := j.buildProbeSteps()
	next.Probe.Steps = slices.Insert(next.Probe.Steps, 0, steps[0])
	if last := steps[len(steps)-1]; last.Step == "http" {
		next.Probe.Steps = append(next.Probe.Steps, last)
		if next.Verdict == explain.Delivered && j.isGatewayError() {
			f := j.diagnoseGatewayError(nil)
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
	next.Reason = strings.TrimSuffix(j.steps.Name+" really leads to Service "+next.Service+"; "+next.Reason, "; ")
	next.To = r.To
	next.Target = r.Target
	*r = next
}
