package filter

import "net/http"

// setAffinityCookie gives the client the cookie by which its next requests find the same backend.
func setAffinityCookie(x *exchange) {
	affinity := x.policy.Affinity
	if affinity == nil || x.source != fromBackend || x.errorPageStatus != 0 {
		return
	}
	if affinity.IgnoreInCanary && x.pool != x.routes.Pools.Get(x.rule.FirstPool()) {
		return
	}

	have, id := x.call.EndpointID, x.call.Endpoint.ID
	if have == id || (x.pool.HasEndpoint(have) && !affinity.ChangeOnFailure) {
		return
	}

	cookie := http.Cookie{
		Name:     affinity.Cookie,
		Value:    id,
		Path:     x.rule.CookiePath,
		Domain:   affinity.Domain,
		MaxAge:   affinity.MaxAge,
		HttpOnly: true,
		Secure:   affinity.Secure || x.scheme == "https",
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
