package explain

import "minato/internal/model"

// GatewayPath describes how a Gateway routes a request or a connection.
type GatewayPath struct {
	// "namespace/name"; empty if the routes for the host have no Gateway
	Name             string         `json:"name,omitempty"`
	Class            string         `json:"class,omitempty"`
	Controller       string         `json:"controller,omitempty"`
	Listener         string         `json:"listener,omitempty"` // the listener's name
	Route            string         `json:"route,omitempty"`    // such as "HTTPRoute default/shop"
	Rule             *int           `json:"rule,omitempty"`     // the index in spec.rules
	Filters          []string       `json:"filters,omitempty"`
	RedirectLocation string         `json:"location,omitempty"` // the target of a redirect
	Path             string         `json:"path,omitempty"`     // the path sent to backends, if the rule rewrites it
	Shares           []BackendShare `json:"shares,omitempty"`
	// RequiresClientCertificate is true if the listener requires a client certificate (mTLS).
	RequiresClientCertificate bool `json:"clientCertificate,omitempty"`
	// NotAttached lists routes that the user may have meant, but that are not attached to any listener.
	NotAttached        []UnattachedRoute `json:"notAttached,omitempty"`
	ReportedConditions []string          `json:"reported,omitempty"` // status conditions written by another controller

	ListenerText string          `json:"-"`
	Source       model.ObjectRef `json:"-"` // the route, used to locate it in a manifest

	Proxied     bool `json:"-"` // a proxy handles the connection, not the kernel
	HasListener bool `json:"-"` // a valid listener matches the port and the host
}

// BackendShare is the fraction of requests or connections that one backend of a rule receives.
type BackendShare struct {
	Backend     string  `json:"backend"` // such as "default/web:80"
	Weight      int     `json:"weight"`
	Probability float64 `json:"probability"`
	Problem     string  `json:"problem,omitempty"` // why traffic to this backend fails

	InvalidRefFinding *model.Finding `json:"-"` // set if the backendRef is invalid
}

// UnattachedRoute is a route that could not attach to any listener of one of its parents.
type UnattachedRoute struct {
	Route  string `json:"route"`            // such as "HTTPRoute default/shop"
	Parent string `json:"parent,omitempty"` // empty if the route has no parentRefs
	Reason string `json:"reason"`
}
