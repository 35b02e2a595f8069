package liveprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// followRedirects follows HTTP redirects within the cluster and updates r. ended is true if the outcome is conclusive:
// the redirects loop, or the probe reached the final response and saw all certificates on the way.
func (f requestFollower) followRedirects(
	ctx context.Context, r *explain.Result, observed Observations,
) (ended bool, err error) {
	// last is the result for the most recent request.
	last := *r
	target := r.Target
	p := confinedProber{
		requestFollower: f,
		firstHost:       strings.ToLower(target.URL.Hostname()),
		lookupsByName:   map[string]Observations{target.Name: observed},
		firstAddr:       netip.AddrPortFrom(observed.Addr, cmp.Or(r.Addr.Port(), explain.ParsePort(target.Port))),
	}

	// A first request to a bare IP was cached under the name "" above. It was no DNS lookup, so clear that entry.
	p.lookupsByName[""] = Observations{}
	jar, _ := cookiejar.New(nil) // never fails
	chain := []string{cmp.Or(explain.ResolveRedirect(target.URL, target.URL.String()), target.URL).String()}
	// visited is keyed by the URL, a space, and the cookies.
	visited := map[string]bool{chain[0] + " ": true}
	missedCertificate := false
	for !r.Fails() && slices.Contains([]int{301, 302, 303, 307, 308}, observed.HTTPStatus) {
		from := last.Target.URL
		to := explain.ResolveRedirect(from, observed.Location)
		if to == nil {
			r.Uncheckedf("where the redirect of %s leads", explain.ShortenURL(from.String()))
			return false, nil
		}

		cookies := exchangeCookies(jar, from, observed.Cookies, to)
		short := explain.ShortenURL(to.String())
		visit := to.String() + " " + strings.Join(cookies, ";") // a URL may respond differently to other cookies
		chain = append(chain, to.String())
		r.Redirects = redact.Texts(chain[1:])
		if visited[visit] || explain.TooManyRedirects(chain) {
			r.Advice = nil
			r.Probe.CalculatedVerdict = explain.Delivered
			r.FailRequest(explain.FaultRedirect, explain.RedirectLoopReason(chain),
				diagnoseRedirectLoop(last, observed, to, chain))
			return true, nil
		}

		visited[visit] = true
		// Probe the redirect's target. A target that explain cannot calculate is treated as outside the cluster.
		var next explain.Result
		err := errOutsideCluster

		// Skip hosts that the cluster does not know, because merely explaining them would send a DNS query upstream.
		if host := to.Hostname(); host == p.firstHost || (target.IsKnownHost != nil && target.IsKnownHost(host)) {
			if calculated, explainErr := f.explainer(last.Target.RedirectDestination(to)); explainErr == nil {
				next = calculated
				p.calculated = &calculated
				observed, err = probeRedirectTarget(ctx, p, &next, cookies)
			}
		}

		if errors.Is(err, errOutsideCluster) {
			r.Uncheckedf("whether %s answers, to which the client is redirected: %v", short, err)
			return false, nil
		}
		if err != nil {
			return false, err
		}

		// Add the HTTP step and the outcome of this request to the overall result.
		for _, s := range next.Probe.Steps {
			if s.Step == "http" {
				s.Target = "GET " + short
				r.Probe.Steps = append(r.Probe.Steps, s)
			}
		}

		if next.Fails() {
			diagnoseRedirectToContainerPort(last, &next)
			r.FailAfterRedirect(to, next)
			r.Probe.CalculatedVerdict = explain.Delivered
		} else if next.Reason != "" {
			r.Reason = fmt.Sprintf("after the redirect to %s: %s", short, next.Reason)
			r.Doubt = next.Doubt
			r.Advice = next.Advice
			r.SetDiagnosis(next.Diagnosis())
		}

		last = next
		missedCertificate = missedCertificate || (explain.UsesTLS(to) && observed.Certificate == nil)
		r.NotChecked.Add(next.NotChecked...)
	}
	return observed.HTTPStatus != 0 && !missedCertificate, nil
}

// exchangeCookies stores the Set-Cookie values of one response in jar, and returns the cookies for the next request, as
// NAME=VALUE. from and to are the URLs before and after the redirect.
func exchangeCookies(jar http.CookieJar, from *url.URL, set []string, to *url.URL) (send []string) {
	jar.SetCookies(from, parseCookies(set))
	for _, c := range jar.Cookies(to) {
		send = append(send, c.String())
	}
	return send[:min(len(send), maxCookies)]
}

// probeRedirectTarget probes the request that follows a redirect. The caller handles any further redirects.
func probeRedirectTarget(
	ctx context.Context, p confinedProber, r *explain.Result, cookies []string,
) (Observations, error) {
	defer r.Finalize()

	calculated := *r
	clearCalculatedFault(r)
	eval, err := runSteps(ctx, r, p, cookies)
	if errors.Is(err, errOutsideCluster) && r.Verdict == explain.Refused && r.Service != "" && len(r.Backends) == 0 {
		r.Probe = new(explain.Probe) // no connection is needed to see that the Service lacks the port or backends
		return Observations{}, nil
	}
	if errors.Is(err, errNothingToTry) {
		return Observations{}, errOutsideCluster
	}
	if err != nil {
		return Observations{}, err
	}

	eval.updateResult()
	checkCertificate(r, eval.observed.Certificate)
	// The request failed, so merge in the TLS or HTTP fault that was calculated for it.
	if r.Fails() && calculated.Fault != "" && calculated.Fault != explain.FaultRedirect {
		const conclusive = true
		mergeCalculatedFault(r, calculated, conclusive)
	}
	return eval.observed, nil
}

// diagnoseRedirectToContainerPort detects a backend that redirects to its own container port, which clients cannot
// reach. r is the request that was redirected, and next is the failed request whose diagnosis is corrected.
func diagnoseRedirectToContainerPort(r explain.Result, next *explain.Result) {
	from := r.Target.URL
	to := next.Target.URL
	backends := r.Backends
	if r.HTTP != nil {
		backends = r.HTTP.Backends
	}

	listensOnPort := func(c explain.Backend) bool { return c.Addr.Port() == explain.ParsePort(to.Port()) }
	onlyPortChanged := r.Target.RedirectURL == nil && to.Hostname() == from.Hostname() && to.Port() != from.Port()
	if onlyPortChanged && !next.Probe.HasHTTPStatus() && slices.ContainsFunc(backends, listensOnPort) {
		next.Cause = fmt.Sprintf("the backend puts its own port %s into the redirect, but clients reach it at %s://%s",
			to.Port(), from.Scheme, from.Host)
		next.Fix = "let the program send relative redirects (nginx: `absolute_redirect off`), or give it the URL that " +
			"its clients use"
		next.Advice = []string{next.Fix}
	}
}

// diagnoseRedirectLoop explains an endless chain of redirects. r is the last request, and to is the URL that it was
// redirected to.
func diagnoseRedirectLoop(r explain.Result, observed Observations, to *url.URL, chain []string) model.Finding {
	from := r.Target.URL
	hop := r.Target.LastHop
	short := explain.ShortenURL(to.String())
	samePage := from.Hostname() == to.Hostname() && from.Path == to.Path
	secure := func(c *http.Cookie) bool { return c.Secure }
	toHTTPS := samePage && explain.UsesTLS(from) && explain.UsesTLS(to)
	redirectingIngress := ""
	if toHTTPS && r.HTTP == nil && r.Target.TLSRedirectIngress != nil {
		redirectingIngress = r.Target.TLSRedirectIngress()
	}
	backendGetsPlainHTTP := r.HTTP != nil && hop.Sender != explain.SenderPassthrough && hop.Protocol != explain.TLS

	switch {
	case samePage && r.Target.SignInLoop.Text != "":
		return r.Target.SignInLoop
	case r.Target.RedirectURL != nil && r.Target.RedirectURL.String() == to.String():
		return model.Finding{
			Text: fmt.Sprintf("%s redirects to %s, and the backend or another rule redirects back",
				r.ProxyName(), short),
			Fix: "remove one of the redirects, or give the program the URL that its clients use",
		}
	case !explain.UsesTLS(to) && slices.ContainsFunc(parseCookies(observed.Cookies), secure):
		return model.Finding{
			Text: "the backend sets a cookie with the attribute Secure, which clients do not send " +
				"back over plain HTTP",
			Fix: "serve the host over HTTPS, or turn off secure cookies in the program",
		}
	case backendGetsPlainHTTP && toHTTPS && from.RawQuery == to.RawQuery && strings.HasPrefix(observed.Location, "https:"):
		fix := "turn off the program's own redirect to HTTPS, or let it trust X-Forwarded-Proto"
		if hop.Protocol != "" {
			fix += "; if it has a port for TLS, use that and " + hop.ProtocolAdvice(explain.TLS)
		}
		return model.Finding{
			Text: "the backend redirects to HTTPS again and again, because " + r.ProxyName() +
				" terminates TLS and sends it plain HTTP",
			Fix: fix,
		}
	case redirectingIngress != "":
		return model.Finding{
			Text: fmt.Sprintf("%s probably terminates TLS and sends plain HTTP to the Ingress proxy, "+
				"so %s redirects to HTTPS again and again", observed.Addr, redirectingIngress),
			Fix: "turn off ssl-redirect and force-ssl-redirect there, or let the load balancer send X-Forwarded-Proto " +
				"and the proxy trust it",
		}
	case r.HTTP != nil && r.HTTP.RewrittenPath != "":
		return model.Finding{
			Text: fmt.Sprintf("the backend redirects to %s, and %s rewrites the path to %s again",
				explain.ShortenURL(to.EscapedPath()), r.ProxyName(), explain.ShortenURL(r.HTTP.RewrittenPath)),
			Fix: "remove the rewrite from " + hop.Object + ", or let it keep the rest of the path",
		}
	}

	d := model.Finding{
		Text: "the backend redirects to a new URL each time, at last to " + short,
		Fix:  "give the program the URL that its clients use: its scheme, its host and its base path",
	}
	if slices.Contains(chain[:len(chain)-1], to.String()) {
		d.Text = fmt.Sprintf("the backend redirects %s to %s, which was asked for before", explain.ShortenURL(from.String()),
			short)
	}
	return d
}

func parseCookies(set []string) []*http.Cookie {
	return (&http.Response{Header: http.Header{"Set-Cookie": set}}).Cookies()
}
