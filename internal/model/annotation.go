package model

// The annotations that users set. Package source/annotation has their types, and reads them.
const (
	// DrainAnnotation of a Service limits how long connections stay with a backend that gets no new ones.
	DrainAnnotation = "minato.io/drain-timeout"

	// DSRAnnotation of a LoadBalancer Service asks for direct server return: the node that announces its address
	// spreads the TCP connections over the nodes with endpoints, which reply directly.
	DSRAnnotation = "minato.io/direct-server-return"

	// LastAddressAnnotation is "true" on a Service that wants the last free address of a pool. People request the first
	// ones by loadBalancerIP, so a Service that minato creates itself must not use them up.
	LastAddressAnnotation = "minato.io/prefer-last-address"

	// LastResortAnnotation is "true" on the Services in front of minato's proxies; see AddressRequest. A drain can leave
	// all proxies on excluded nodes, and Kubernetes moves no pod back.
	LastResortAnnotation = "minato.io/excluded-nodes-as-last-resort"

	// ServeUnprotectedAnnotation is "true" on a route, Gateway or ListenerSet that is served without the protection that
	// minato cannot enforce.
	ServeUnprotectedAnnotation = "minato.io/serve-unprotected"

	// IgnoreAnnotation lists the codes of the findings that the owners of an object accept.
	IgnoreAnnotation = "minato.io/ignore"
)
