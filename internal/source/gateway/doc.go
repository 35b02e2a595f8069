// Package gateway converts Gateway API objects into model objects. It attaches routes to listeners, checks
// ReferenceGrants and conflicts, and computes status conditions. The route table, the status writer and explain all
// use this one result.
//
// There are two steps, and neither does any I/O. Convert parses a single object. Graph then resolves each object: it
// follows the references to other objects, and computes the status. Graph records what each object depends on, so that
// a change recomputes only the affected objects.
//
// The files, in reading order:
//
//	object.go     lists the kinds and converts an object; status.go reads its status
//	rule.go       reads the rules of routes, with match.go, filter.go and session.go
//	regexquota.go reads a route again if its namespace has room for its regular expressions
//	graph.go      tracks dependencies and resolves stale objects again
//	reference.go  looks up ReferenceGrants, certificates and CAs
//	gateway.go    resolves GatewayClasses, Gateways and ListenerSets
//	parameters.go resolves parametersRef, and limits the keys that a tenant may set
//	listener.go   validates a listener; conflict.go finds conflicts between listeners
//	listenerauth.go reads ExternalAuth on a listener; newerfields.go closes listeners with other filters
//	pruned.go     closes listeners whose filters the standard CRDs have pruned
//	port.go       computes the ports of a Gateway
//	attach.go     attaches a route to its parents
//	backend.go    resolves the backends of a route
//	extension.go  resolves the ConfigMap with which an ExtensionRef filter protects a rule
//	waiting.go    keeps the last settings until a new ConfigMap or Secret has been read
//	failclosed.go closes a protected route or Gateway that has caused a panic
//	policy.go     resolves BackendTLSPolicies
//	protection.go fails closed on access restrictions that minato cannot enforce (thirdparty.go, annotation.go)
package gateway
