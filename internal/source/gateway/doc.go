// Package gateway turns the objects of the Gateway API into those of the model: it attaches routes to listeners, checks
// grants and conflicts, and computes the conditions. The route table, the status and explain all read this one result.
//
// Read converts an object by itself. Graph joins the objects. It records what each join has looked at, so a change
// costs only the objects that depend on it. Neither does any I/O.
//
// The files, in reading order:
//
//	object.go     the kinds, and how an object is read; status.go reads its status
//	rule.go       reads the rules of routes, with match.go and filter.go
//	graph.go      finds what a change makes stale, and joins it again
//	reference.go  looks up grants, certificates and CAs
//	gateway.go    joins classes, Gateways and ListenerSets
//	parameters.go looks up their parameters, and says who may set which key
//	listener.go   judges a listener, and conflict.go the listeners of a Gateway together
//	port.go       gives a Gateway its ports
//	attach.go     attaches a route to its parents
//	backend.go    looks up the backends of a route
//	policy.go     joins BackendTLSPolicies
//	protection.go finds what minato cannot enforce: policies of other vendors (thirdparty.go), and annotations
package gateway
