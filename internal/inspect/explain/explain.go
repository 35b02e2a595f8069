// Package explain has the terms of `minato explain`: the Query, the World in which it is answered, and the Result.
//
// An explanation follows one connection through a snapshot in the order in which packets do: the name, the frontend,
// the traffic policy, every backend with its probability, every unused backend with the reason, and the client address
// that the backend will see. If the connection fails, it gives the exact cause and the change that would help. It uses
// the same functions as the dataplane, DNS and Ingress: model.Select chooses the backends, the DNS plan resolves names,
// and the proxy's plan routes URLs.
//
// The packages below do the work. Each of them imports only those after it:
//
//	printer   prints results and reports
//	calls     follows the connections that workloads are configured to make
//	trace     follows one connection; trace/explain.go lists the stages
//	check     looks at all Services, Ingresses, Gateways and routes at once
//	policy    applies NetworkPolicies
//	lookup    resolves a name as the client does
//	question  reads where a connection starts, and where it goes
//	cause     says why an object does not work, for trace and check alike
//
// They are pure except for the sources of World, and send no packets. A fact that no source can see, such as the
// sockets of pods in another cluster, goes into Result.NotChecked.
package explain

import (
	"errors"
	"fmt"

	"minato/internal/text/redact"
)

// Query is the question of `minato explain`.
type Query struct {
	To        string // name:port, address:port, URL, name, svc/NAME, svc/NAMESPACE/NAME
	From      string // pod/NAMESPACE/NAME, node/NAME, lan, an address; empty: any pod in Namespace
	Protocol  string // tcp, udp, sctp; empty: tcp, or udp if the port has only that
	Namespace string // used for svc/NAME, and for the pod if From is empty; empty: default
}

// ErrInvalidQuery is wrapped by every error of trace.Explain. It means that the question cannot be parsed, or that its
// starting point does not exist.
var ErrInvalidQuery = errors.New("question not understood")

// InvalidQueryf returns an ErrInvalidQuery with a text of its own.
func InvalidQueryf(format string, v ...any) error {
	return fmt.Errorf("%s%w", redact.Text(fmt.Sprintf(format, v...)), silentError{ErrInvalidQuery})
}

// silentError wraps an error without adding its text.
type silentError struct{ error }

func (silentError) Error() string   { return "" }
func (u silentError) Unwrap() error { return u.error }
