package explain

import "minato/internal/model"

// GatewayPath describes how a Gateway routes a request or a connection.
type GatewayPath struct {
	Name       string         `json:"name,omitempty"` // "namespace/name"; empty if the routes for the host have no Gateway
	Class      string         `json:"class,omitempty"`
	Controller string         `json:"controller,omitempty"`
	Listener   string         `json:"listener,omitempty"` // its name
	Route      string         `json:"route,omitempty"`    // such as "HTTPRoute default/shop"
	Rule       *int           `json:"rule,omitempty"`     // the index in spec.rules
	Filters    []string       `json:"filters,omitempty"`
	Location   string         `json:"location,omitempty"` // of a redirect
	Path       string         `json:"path,omitempty"`     // that the backends get, if the rule changes it
	Shares     []BackendShare `json:"shares,omitempty"`
	// ClientCertificate says that the listener lets in only clients with a certificate.
	ClientCertificate bool `json:"clientCertificate,omitempty"`
	// NotAttached are the routes that the user may have meant, and that no listener has taken.
	NotAttached        []UnattachedRoute `json:"notAttached,omitempty"`
	ReportedConditions []string          `json:"reported,omitempty"` // conditions, as another controller has written them

	ListenerText string          `json:"-"`
	Source       model.ObjectRef `json:"-"` // Route, for the position in a manifest

	Proxied     bool `json:"-"` // a proxy takes the connection, and not the kernel
	HasListener bool `json:"-"` // a valid listener has the port and the host
}

// BackendShare is the part of the requests or connections that one backend of a rule gets.
type BackendShare struct {
	Backend     string  `json:"backend"` // such as "default/web:80"
	Weight      int     `json:"weight"`
	Probability float64 `json:"probability"`
	Problem     string  `json:"problem,omitempty"` // why this part fails

	Invalid *model.Finding `json:"-"` // of the reference to the backend
}

// UnattachedRoute is a route that no listener of one of its parents has taken.
type UnattachedRoute struct {
	Route  string `json:"route"`            // such as "HTTPRoute default/shop"
	Parent string `json:"parent,omitempty"` // empty if it names none
	Reason string `json:"reason"`
}
