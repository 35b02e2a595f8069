package filter

import (
	"slices"
	"strings"

	"minato/internal/route/table"
)

// On a Gateway's route, the weights choose the backend of every request, and a session only chooses the endpoint within
// that backend (GEP-1619). The cookie therefore lists one endpoint ID for each backend that the client has reached.
const (
	sessionSeparator = "."
	maxSessions      = 16 // the API's limit for the backendRefs of a rule
)

// sessionInPool returns the endpoint ID in a session cookie that belongs to the chosen pool, or "" if there is none.
func (x *exchange) sessionInPool(cookie string) string {
	for range maxSessions {
		id, rest, more := strings.Cut(cookie, sessionSeparator)
		if x.pool.HasEndpoint(id) {
			return id
		}
		if !more {
			break
		}
		cookie = rest
	}
	return ""
}

// withOtherSessions returns the value of a session cookie that has endpointID, and the client's sessions with the other
// backends of the rule.
func (x *exchange) withOtherSessions(endpointID string) string {
	old := strings.SplitN(x.in.Header.Cookie(x.policy.Affinity.Cookie), sessionSeparator, maxSessions+1)

	ids := []string{endpointID}
	for _, id := range old {
		hasEndpoint := func(b table.Backend) bool { return x.routes.Pools.Get(b.Pool).HasEndpoint(id) }
		if len(ids) < maxSessions && !x.pool.HasEndpoint(id) && slices.ContainsFunc(x.rule.Backends, hasEndpoint) {
			ids = append(ids, id)
		}
	}
	return strings.Join(ids, sessionSeparator)
}
