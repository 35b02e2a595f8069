// Package nginxoracle compares minato with nginx, request by request. `make oracle-ingress` runs it.
//
//	                 ┌─► nginx, configured as ingress-nginx would do it ──► backends
//	the same request ┤
//	                 └─► minato, which has taken over the class nginx ────► backends
//
// Each side has a network namespace of its own, with the same addresses and without an uplink. The status, the headers,
// the body and everything that the backends received must be equal, unless a case declares a difference.
//
// The configurations of nginx are written by hand, because ingress-nginx needs modules that Debian lacks. So a case
// shows what nginx does with some directives, and not that ingress-nginx writes them.
package nginxoracle
