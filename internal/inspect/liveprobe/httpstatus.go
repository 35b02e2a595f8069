package liveprobe

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// interpretHTTPStatus returns the likely cause of a suspicious HTTP status, and advice on fixing it. Both are empty for
// an ordinary status.
func (e *evaluator) interpretHTTPStatus() (doubt, advice string) {
	keepsPrefix := e.result.NotChecked.Has(model.UncheckedPath)
	switch {
	case e.observed.RejectsHost:
		host := e.steps.URL.Hostname()
		return fmt.Sprintf("the program answers with status %d, because it does not accept the host %s",
			e.observed.HTTPStatus,
			host), "add " + host + " to the allowed hosts in the program's settings"
	case e.observed.HTTPStatus == 500 && len(e.backends) > 0:
		return "the request arrives, and the program itself probably answers with error 500",
			"read the log of " + e.backends[0].displayName()
	// The remaining cases need an Ingress or Gateway proxy.
	case e.result.HTTP == nil:
	case e.observed.HTTPStatus == 404 && keepsPrefix && e.result.Gateway != nil:
		return "the backend gets the whole path, with the prefix of the rule, and seems not to know it",
			"remove the prefix with a URLRewrite filter, or give the program that base path"
	case e.observed.HTTPStatus == 404 && e.result.HTTP.RewrittenPath != "":
		return "the rule rewrites the path to " + e.result.HTTP.RewrittenPath + ", and the backend seems not to know that",
			"correct the rewrite in " + cmp.Or(e.result.Target.LastHop.Object,
				"the rule") + ", or let the program serve that path"
	case e.observed.HTTPStatus == 404 && e.result.Target.IsInstance && !keepsPrefix:
		// `minato up` is known to serve this rule, so the 404 is the application's own answer.
	case e.observed.HTTPStatus == 404 && e.result.Gateway != nil:
		return "either the backend does not know the path, or the Gateway does not have the route yet",
			"read the status of " + e.result.Gateway.Route
	case e.observed.HTTPStatus == 404 && keepsPrefix:
		return "the backend gets the whole path, with the prefix of the Ingress, and seems not to know it",
			"remove the prefix (ingress-nginx: annotation rewrite-target), or give the program that base path"
	case e.observed.HTTPStatus == 404:
		return "either the backend does not know the path, or the controller has not taken the Ingress",
			"read the log of the controller"
	case e.observed.HTTPStatus == 400 && e.observed.ServerProtocol == "" &&
		e.result.Target.LastHop.Protocol != explain.TLS:
		return "a backend answers so if it expects TLS and gets plain HTTP", "tell the controller the backend's protocol"
	}
	return "", ""
}

// diagnoseBadGatewayStatus explains a 502, 503 or 504 response from a proxy. broken lists the backends that failed.
func (e *evaluator) diagnoseBadGatewayStatus(broken []backend) finding {
	f := finding{advice: []string{"read the logs of the proxy and the backend" +
		e.textIfPoliciesMayBlock(", and check that NetworkPolicies let the proxy reach the backends")}}

	// Consider only backends that refused the probe. A timeout may affect the probe's path, but not the proxy's.
	broken = slices.DeleteFunc(broken, func(b backend) bool { return b.Outcome != Refused })
	if len(broken) > 0 {
		f = e.diagnoseBackendFailure(broken)
		f.reason = ": " + f.reason
	} else if e.backendLikelySent503() {
		return finding{
			verdict: explain.Refused,
			reason:  "the request gets HTTP status 503",
			cause: "the backend probably sends the 503 itself, because " + e.result.ProxyName() +
				" has a ready one for this rule",
			advice: []string{"read the log of " + e.backends[0].displayName() +
				"; if it has no such request, read that of the proxy"},
		}
	}

	f.verdict = explain.Refused
	f.reason = fmt.Sprintf("the proxy answers with HTTP status %d%s", e.observed.HTTPStatus, f.reason)
	return f
}

// backendLikelySent503 reports whether a 503 response came from the application, because nothing suggests that the
// proxy was unable to reach it.
func (e *evaluator) backendLikelySent503() bool {
	if e.observed.HTTPStatus != 503 || e.result.Verdict != explain.Delivered || e.observed.Sidecar != "" {
		return false
	}
	anyFailed := slices.ContainsFunc(e.backends, func(b backend) bool { return b.Outcome.isFailure() })
	return len(e.backends) > 0 && !anyFailed && !e.policiesMayBlock()
}
