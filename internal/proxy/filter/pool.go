package filter

import (
	"math/rand/v2"
	"net/http"

	"minato/internal/model"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

// choosePool selects the backend pool for the request, by session affinity or by weight. If that pool has no ready
// endpoint, it falls back to the rule's default backend or responds with an error.
func choosePool(x *exchange) bool {
	if static := x.policy.StaticResponse; static != nil { // a 404 that was postponed until after access control
		return x.reject(model.CauseNoRoute, static.Status, noRuleMessage)
	}

	x.configureCall()

	var backend *table.Backend
	if x.gateway == nil {
		backend = x.backendForAffinityCookie()
	}
	if backend == nil {
		backend = x.rule.ChooseBackend(rand.Int())
	}
	if backend == nil || backend.ErrorStatus != 0 {
		status := http.StatusInternalServerError
		if backend != nil {
			status = backend.ErrorStatus
		}
		return x.reject(model.CauseInvalidRoute, status, "The rule for this address has no valid backend, or it is closed.")
	}

	// A backend can have filters of its own, which may answer the request.
	x.backendPolicy = backend.Policy
	if backend.Policy != nil {
		if x.respondToPreflight(backend.Policy.CORS) {
			return true
		}
		if backend.Policy.Redirect != nil {
			return x.applyRedirect(backend.Policy.Redirect)
		}
	}

	// Use the backend's fallback pool, if it has one, while its own pool is not ready.
	pools := x.routes.Pools
	poolName := backend.ReadyPool(func(name table.PoolName) bool { return pools.Get(name).Ready() })
	x.pool = pools.Get(poolName)
	x.backendID = x.pool.BackendID()
	if !x.pool.Ready() {
		return x.handleEmptyPool()
	}
	if x.gateway != nil && x.call.EndpointID != "" {
		x.call.EndpointID = x.sessionInPool(x.call.EndpointID)
	}

	// A backend such as a canary may set its own key for consistent hashing. Ignore it if a fallback pool is used.
	hasOwnHashKey := backend.Policy != nil && len(backend.Policy.HashBy) > 0
	if hasOwnHashKey && x.pool == pools.Get(backend.Pool) {
		x.call.UseHashKey = true
		x.call.HashKey = x.expandTemplate(backend.Policy.HashBy)
	}
	return false
}

// configureCall copies the rule's retry, timeout and load-balancing settings to x.call.
func (x *exchange) configureCall() {
	policy := x.policy
	x.call.MaxAttempts = policy.MaxAttempts
	x.call.Retry = policy.Retry
	x.call.AttemptTimeout = policy.AttemptTimeout
	if policy.Timeout > 0 {
		x.call.Deadline = x.startTime.Add(policy.Timeout)
	}

	if policy.Affinity != nil {
		x.call.EndpointID = x.in.Header.Cookie(policy.Affinity.Cookie)
	}
	if len(policy.HashBy) > 0 {
		x.call.UseHashKey = true
		x.call.HashKey = x.expandTemplate(policy.HashBy)
	}
}

// handleEmptyPool switches to the rule's default backend if that is ready, and otherwise fails the request.
func (x *exchange) handleEmptyPool() (answered bool) {
	fallback := x.routes.Pools.Get(x.rule.ErrorPool.OrZero())
	if x.policy.DefaultBackend.Service != "" && fallback.Ready() {
		x.recordCause(model.CauseNoEndpoint)
		x.pool = fallback
		x.errorPageStatus = http.StatusServiceUnavailable
		return false
	}

	// If the rule has mirrors, they must still get the request, so fail it later, in forwardToBackend. Otherwise fail now,
	// without waiting for the body.
	if x.pool != nil && x.hasMirrors() {
		return false
	}
	return x.handleBackendError(upstream.ErrNoBackend)
}

// backendForAffinityCookie returns the backend that contains the endpoint from the client's affinity cookie, or nil if
// there is none. On an Ingress, session affinity takes precedence over weights, as in ingress-nginx.
func (x *exchange) backendForAffinityCookie() *table.Backend {
	if x.call.EndpointID == "" {
		return nil
	}

	// Backends after the first are canaries. NoCookieForCanary exempts them from session affinity.
	backends := x.rule.Backends
	if x.policy.Affinity.NoCookieForCanary && len(backends) > 1 {
		backends = backends[:1]
	}

	for i := range backends {
		backend := &backends[i]
		if backend.ErrorStatus == 0 && x.routes.Pools.Get(backend.Pool).HasEndpoint(x.call.EndpointID) {
			return backend
		}
	}
	return nil
}

// serverPool returns the pool for a server that the rule refers to by URL, such as an auth server or a mirror.
func (x *exchange) serverPool(server upstream.Server) (*upstream.Pool, error) {
	server.Namespace = x.rule.Source.Namespace
	server.Class = x.chain.Class
	return x.chain.Resolver.ServerPool(server)
}
