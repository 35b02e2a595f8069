package model

// ResponseCause says why a request did not get an ordinary response from a backend. It is empty if the request did.
// The values appear in the access log and in metrics, so they must not change.
type ResponseCause string

// Failures of a route, which its owner or the operator should fix.
const (
	CauseNoEndpoint      ResponseCause = "no_endpoint"      // the Service has no ready endpoint
	CauseRefused         ResponseCause = "refused"          // the backend's port is closed
	CauseUnreachable     ResponseCause = "unreachable"      // connecting to the backend failed otherwise, or timed out
	CauseTLS             ResponseCause = "tls"              // the TLS handshake with the backend failed
	CauseTimeout         ResponseCause = "timeout"          // the backend did not respond in time
	CauseReset           ResponseCause = "reset"            // the backend closed the connection without a response
	CauseInvalidResponse ResponseCause = "invalid_response" // the backend's response was not valid HTTP
	CauseBackendError    ResponseCause = "backend_error"    // the backend itself responded with 5xx, except 501 and 505
	CauseInvalidRoute    ResponseCause = "invalid_route"    // the rule fails closed, or has no valid backend
	CauseAuthError       ResponseCause = "auth_error"       // the authentication server failed
	CauseLoop            ResponseCause = "loop"             // the request kept returning to the proxy
	CauseOverloaded      ResponseCause = "overloaded"       // the proxy lacks memory or file descriptors
)

// Outcomes that are intended, or that any client can provoke.
const (
	CauseConfigured  ResponseCause = "configured"  // a redirect, a static response or a CORS preflight
	CauseNoRoute     ResponseCause = "no_route"    // no rule matches the host and path
	CauseDenied      ResponseCause = "denied"      // access control rejected the client
	CauseLimited     ResponseCause = "limited"     // the client exceeded a rate limit, or its share of the proxy
	CauseTooLarge    ResponseCause = "too_large"   // the request exceeded a size limit
	CauseBadRequest  ResponseCause = "bad_request" // the request was malformed, or its body stalled
	CauseMisdirected ResponseCause = "misdirected" // the request needs a new connection (status 421)
	CauseClientGone  ResponseCause = "client_gone" // the client disconnected before the response
)

// IsFailure reports whether the cause is a failure of the route. An unknown cause, from a newer release, is not.
func (c ResponseCause) IsFailure() bool {
	switch c {
	case CauseNoEndpoint, CauseRefused, CauseUnreachable, CauseTLS, CauseTimeout, CauseReset, CauseInvalidResponse,
		CauseBackendError, CauseInvalidRoute, CauseAuthError, CauseLoop, CauseOverloaded:
		return true
	}
	return false
}
