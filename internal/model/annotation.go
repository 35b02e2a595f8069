package model

// The annotations that users can set. Package source/annotation defines their types and parses them.
const (
	// DrainAnnotation on a Service limits how long existing connections stay open to a backend that no longer gets new
	// ones.
	DrainAnnotation = "minato.io/drain-timeout"

	// DSRAnnotation on a LoadBalancer Service enables direct server return. The node that announces the address
	// distributes TCP connections over the nodes with endpoints, and those nodes reply directly to the client.
	DSRAnnotation = "minato.io/direct-server-return"

	// LastAddressAnnotation is "true" on a Service that should get the last free address of a pool. Users tend to request
	// the first addresses with loadBalancerIP, so Services that minato creates must not take those.
	LastAddressAnnotation = "minato.io/prefer-last-address"

	// LastResortAnnotation lets nodes with the exclude-from-external-load-balancers label announce a Service's address if
	// no other node has ready endpoints. minato sets it on its proxies' Services, because after a node drain all proxy
	// pods may stay on such nodes.
	LastResortAnnotation = "minato.io/excluded-nodes-as-last-resort"

	// ServeUnprotectedAnnotation is "true" on a route, Gateway or ListenerSet that should be served even though minato
	// cannot enforce its security policy.
	ServeUnprotectedAnnotation = "minato.io/serve-unprotected"

	// IgnoreAnnotation lists the codes of the findings to suppress for an object.
	IgnoreAnnotation = "minato.io/ignore"
)
