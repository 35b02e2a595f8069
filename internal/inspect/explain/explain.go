// Package explain defines the types of `minato explain`: the Query, the World it is evaluated in, and the Result.
//
// An explanation follows one connection through a snapshot in the order in which packets do: the name, the frontend,
// the traffic policy, every backend with its probability, every unused backend with the reason, and the client address
// that the backend will see. If the connection fails, it gives the exact cause and the change that would help. It uses
// the same functions as the dataplane, DNS and Ingress: model.Select chooses the backends, the DNS plan resolves names,
// and the proxy's plan routes URLs.
//
// The subpackages do the work. Each imports only those listed below it:
//
//	printer   prints results and reports
//	calls     traces the connections that workloads are configured to open
//	trace     traces one connection; trace/explain.go lists the stages
//	check     checks all Services, Ingresses, Gateways and routes at once
//	policy    evaluates NetworkPolicies
//	lookup    resolves a name as the client does
//	query     parses the origin and destination of a connection
//	cause     diagnoses why an object does not work, for both trace and check
//
// They send no packets, and do no I/O except through the sources in World. A fact that no source can provide, such as
// the sockets of pods in a remote cluster, is listed in Result.NotChecked.
package explain

import (
	"errors"
	"fmt"

	"minato/internal/text/redact"
)

// Query describes the connection to explain, as given on the command line.
type Query struct {
	To        string // name:port, address:port, URL, name, svc/NAME, svc/NAMESPACE/NAME
	From      string // pod/NAMESPACE/NAME, node/NAME, lan, an address; empty: any pod in Namespace
	Protocol  string // tcp, udp or sctp; if empty, tcp, or udp for a UDP-only port
	Namespace string // the namespace of svc/NAME and of the default client pod; "default" if empty
}

// ErrInvalidQuery is wrapped by every error of trace.Explain. It means that the query cannot be parsed, or that its
// origin does not exist.
var ErrInvalidQuery = errors.New("question not understood")

// InvalidQueryf returns an error that wraps ErrInvalidQuery. Its message is the formatted text with credentials
// redacted.
func InvalidQueryf(format string, v ...any) error {
	return fmt.Errorf("%s%w", redact.Text(fmt.Sprintf(format, v...)), textlessWrapper{ErrInvalidQuery})
}

// textlessWrapper wraps an error without adding its text.
type textlessWrapper struct{ error }

func (textlessWrapper) Error() string   { return "" }
func (u textlessWrapper) Unwrap() error { return u.error }
