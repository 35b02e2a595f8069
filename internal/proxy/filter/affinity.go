package filter

import "net/http"

// keepSession gives the client the cookie by which its next requests find the same backend.
func keepSession(x *exchange) {
	a := x.policy.Affinity
	if a == nil || x.source != fromBackend || x.failure != 0 {
		return
	}
	if a.IgnoreInCanary && x.pool != x.routes.Pools.Get(x.rule.FirstPool()) {
		return
	}

	have, id := x.call.EndpointID, x.call.Endpoint.ID
	if have == id || (x.pool.HasEndpoint(have) && !a.ChangeOnFailure) {
		return
	}

	c := http.Cookie{
		Name:     a.Cookie,
		Value:    id,
		Path:     x.rule.CookiePath,
		Domain:   a.Domain,
		MaxAge:   a.MaxAge,
		HttpOnly: true,
		Secure:   a.Secure || x.scheme == "https",
	}

	switch a.SameSite {
	case "None":
		c.SameSite = http.SameSiteNoneMode
	case "Lax":
		c.SameSite = http.SameSiteLaxMode
	case "Strict":
		c.SameSite = http.SameSiteStrictMode
	}
	x.response.Header.Add("Set-Cookie", c.String())
}
