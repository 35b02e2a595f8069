package filter

import (
	"math/rand/v2"
	"net/http"

	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

// choosePool chooses among the pools of the rule, and says which of its backends the request prefers.
func choosePool(x *exchange) bool {
	if a := x.policy.StaticResponse; a != nil { // see model.StaticResponse.Late
		return x.reject(a.Status, noRuleMessage)
	}

	x.call.MaxTries = x.policy.MaxAttempts
	x.call.Retry = x.policy.Retry
	x.call.AttemptTimeout = x.policy.AttemptTimeout
	if x.policy.Timeout > 0 {
		x.call.Deadline = x.startTime.Add(x.policy.Timeout)
	}
	if a := x.policy.Affinity; a != nil {
		x.call.EndpointID = x.in.Header.Cookie(a.Cookie)
	}
	if by := x.policy.HashBy; len(by) > 0 {
		x.call.Hashed, x.call.HashKey = true, x.expandTemplate(by)
	}

	b := x.sessionBackend()
	if b == nil {
		b = x.rule.ChooseBackend(rand.Int())
	}

	if b == nil || b.ErrorStatus != 0 {
		status := http.StatusInternalServerError
		if b != nil {
			status = b.ErrorStatus
		}
		return x.reject(status, "The rule for this address has no valid backend, or it is closed.")
	}

	x.backendPolicy = b.Policy
	if x.backendPolicy != nil {
		if x.respondToPreflight(x.backendPolicy.CORS) || (x.backendPolicy.Redirect != nil && x.applyRedirect(x.backendPolicy.Redirect)) {
			return true
		}
	}

	pools := x.routes.Pools
	x.pool = pools.Get(b.ReadyPool(func(n table.PoolName) bool { return pools.Get(n).Ready() }))
	if x.pool.Ready() {
		if x.backendPolicy != nil && len(x.backendPolicy.HashBy) > 0 && x.pool == pools.Get(b.Pool) { // a canary with its own hash
			x.call.Hashed, x.call.HashKey = true, x.expandTemplate(x.backendPolicy.HashBy)
		}
		return false
	}

	if instead := pools.Get(x.rule.ErrorPool.OrZero()); x.policy.DefaultBackend.Service != "" && instead.Ready() {
		x.pool = instead
		x.errorPageStatus = http.StatusServiceUnavailable
		return false
	}

	// The answer need not wait for the body, unless a mirror gets the request all the same.
	return (x.pool == nil || len(x.policy.Mirrors)+len(x.rule.Mirrors) == 0) && x.handleBackendError(upstream.ErrNoBackend)
}

// sessionBackend returns the backend with the endpoint of the client's session, which comes before the weights; nil if
// there is none.
func (x *exchange) sessionBackend() *table.Backend {
	if x.call.EndpointID == "" {
		return nil
	}

	backends := x.rule.Backends
	if x.policy.Affinity.IgnoreInCanary && len(backends) > 1 {
		backends = backends[:1]
	}

	for i := range backends {
		if b := &backends[i]; b.ErrorStatus == 0 && x.routes.Pools.Get(b.Pool).HasEndpoint(x.call.EndpointID) {
			return b
		}
	}
	return nil
}

// serverPool returns the pool of a server that the rule names by a URL.
func (x *exchange) serverPool(s upstream.Server) (*upstream.Pool, error) {
	s.Namespace = x.rule.Source.Namespace
	s.Class = x.chain.Class
	return x.chain.Resolver.ServerPool(s)
}
