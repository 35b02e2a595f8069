// Package nginx compares minato with ingress-nginx, request by request.
//
//	                 ┌─► ingress-nginx, or what it did before (testdata) ─► backends
//	the same request ┤
//	                 └─► minato, which has taken over the class nginx ────► backends
//
// The status, the headers, the body and everything that the backends received must be equal, unless a case declares one
// of the documented differences. docs/design/tests.md says how to ask a running ingress-nginx.
package nginx
