package observed

import "minato/internal/model"

// Diagnosis describes a cause for people.
type Diagnosis struct {
	Cause string
	Fix   string // empty unless the cause is a failure
}

// Diagnose describes why requests ended with a cause.
func Diagnose(cause model.ResponseCause) Diagnosis {
	switch cause {
	case model.CauseNoEndpoint:
		return Diagnosis{"the Service has no ready endpoint", "check the Service's selector and the readiness of its pods"}
	case model.CauseRefused:
		return Diagnosis{"the backend refuses connections", "check that the pods listen at the Service's targetPort"}
	case model.CauseUnreachable:
		return Diagnosis{"the proxy cannot connect to the backend", "check NetworkPolicies and the backend's node"}
	case model.CauseTLS:
		return Diagnosis{
			"the TLS handshake with the backend fails",
			"check that the backend serves TLS at this port, and that its certificate has the expected name and CA",
		}
	case model.CauseTimeout:
		return Diagnosis{
			"the backend does not respond before the timeout",
			"find out why the backend is slow, or raise the route's timeout",
		}
	case model.CauseReset:
		return Diagnosis{
			"the backend closes connections without a response",
			"look for crashes in the backend's logs, and check that it expects the protocol that the proxy uses",
		}
	case model.CauseInvalidResponse:
		return Diagnosis{
			"the backend's response is not valid HTTP",
			"check that the backend expects the protocol that the proxy uses",
		}
	case model.CauseBackendError:
		return Diagnosis{"the backend itself responds with a 5xx status", "read the backend's logs"}
	case model.CauseInvalidRoute:
		return Diagnosis{"the rule is invalid, or has no valid backend", "read the Events and conditions of the route"}
	case model.CauseAuthError:
		return Diagnosis{"the authentication server fails", "check the authentication server and its logs"}
	case model.CauseLoop:
		return Diagnosis{"the backend leads back to the proxy", "point the route at the application's Service"}
	case model.CauseOverloaded:
		return Diagnosis{"the proxy lacks memory or file descriptors", "raise the proxy's limits, or add replicas"}

	case model.CauseConfigured:
		return Diagnosis{Cause: "the rule responds itself, for example with a redirect"}
	case model.CauseNoRoute:
		return Diagnosis{Cause: "no rule matches the host and path"}
	case model.CauseDenied:
		return Diagnosis{Cause: "access control rejects the client"}
	case model.CauseLimited:
		return Diagnosis{Cause: "the client exceeds a rate or connection limit"}
	case model.CauseTooLarge:
		return Diagnosis{Cause: "the request exceeds a size limit"}
	case model.CauseBadRequest:
		return Diagnosis{Cause: "the request is malformed, or its body stalls"}
	case model.CauseMisdirected:
		return Diagnosis{Cause: "the client must open a new connection for this host"}
	case model.CauseClientGone:
		return Diagnosis{Cause: "the client disconnects before the response"}
	}
	return Diagnosis{Cause: string(cause)}
}

// DiagnoseName describes the lookups of a missing Service. similar may be zero.
func DiagnoseName(missing, similar model.ServiceName) Diagnosis {
	d := Diagnosis{"there is no Service " + missing.String(), "correct the name in the client, or create the Service"}
	if similar.Name != "" {
		d.Fix = "did you mean " + similar.String() + "?"
	}
	return d
}
