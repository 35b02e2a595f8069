package filter

import "net/http"

// setAffinityCookie sets the session affinity cookie, which routes the client's later requests to the same endpoint.
func setAffinityCookie(x *exchange) {
	affinity := x.policy.Affinity
	if affinity == nil || x.responseSource != fromBackend || x.errorPageStatus != 0 {
		return
	}
	// Set no cookie if the request went to a canary backend that is exempt from session affinity.
	if affinity.NoCookieForCanary && x.pool != x.routes.Pools.Get(x.rule.FirstPool()) {
		return
	}

	cookieID := x.call.EndpointID
	endpointID := x.call.Endpoint.ID
	if cookieID == endpointID {
		return
	}
	if x.pool.HasEndpoint(cookieID) && !affinity.ChangeOnFailure {
		return // keep the cookie, so that the next request tries the original endpoint again
	}

	cookie := http.Cookie{
		Name:     affinity.Cookie,
		Value:    endpointID,
		Path:     x.rule.CookiePath,
		Domain:   affinity.Domain,
		MaxAge:   affinity.MaxAge,
		HttpOnly: true,
		Secure:   affinity.Secure || x.scheme == "https",
	}
	if x.gateway != nil {
		cookie.Value = x.withOtherSessions(endpointID)
	}
	switch affinity.SameSite {
	case "None":
		cookie.SameSite = http.SameSiteNoneMode
	case "Lax":
		cookie.SameSite = http.SameSiteLaxMode
	case "Strict":
		cookie.SameSite = http.SameSiteStrictMode
	}

	x.response.Header.Add("Set-Cookie", cookie.String())
}
