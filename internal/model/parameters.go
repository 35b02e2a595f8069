package model

import (
	"cmp"
	"strings"
)

// Parameters holds the settings that exist only in the parameters of a Gateway or of one of minato's own
// IngressClasses. A ProxyConfig with Parameters gets none of the default behavior of ingress-nginx.
type Parameters struct {
	Keys            []string // the accepted parameters as "key=value", sorted
	BackendTimeouts Upstream // only its timeouts are set; routes and Ingresses can override them
	HTTP3           bool
	Internal        bool // the Gateway gets only a ClusterIP, and no load balancer
}

// InternalParameter is the parameter that gives a Gateway only a ClusterIP.
const InternalParameter = "block-external-access"

// IsInternal reports whether the Gateway's parameters request only a ClusterIP. g may be nil.
func (g *Gateway) IsInternal() bool {
	return g != nil && g.Parameters != nil && g.Parameters.Parameters != nil && g.Parameters.Parameters.Internal
}

// IsInternalGatewayService reports whether s is a ClusterIP Service that belongs to a Gateway. It does not need the
// Gateway's parameters, which may be unreadable. s may be nil.
func (s *Service) IsInternalGatewayService() bool {
	return s != nil && s.GatewayUID != "" && s.Type == TypeClusterIP
}

// IsTakenOver reports whether c holds the settings of an ingress-nginx controller that minato replaces. c may be nil.
func (c *ProxyConfig) IsTakenOver() bool { return c != nil && c.Parameters == nil }

// HTTP3Enabled reports whether the parameters enable HTTP/3. c may be nil.
func (c *ProxyConfig) HTTP3Enabled() bool {
	return c != nil && c.Parameters != nil && c.Parameters.HTTP3
}

// ParameterKeys returns the accepted parameters as "key=value". c may be nil.
func (c *ProxyConfig) ParameterKeys() []string {
	if c == nil || c.Parameters == nil {
		return nil
	}
	return c.Parameters.Keys
}

// ParameterSummary returns text such as " parameters={a=1; b=2}", or "" if there are no parameters.
func (c *ProxyConfig) ParameterSummary() string {
	if len(c.ParameterKeys()) == 0 {
		return ""
	}
	return " parameters={" + strings.Join(c.ParameterKeys(), "; ") + "}"
}

// BackendTimeouts returns the default backend timeouts that the parameters set. c may be nil.
func (c *ProxyConfig) BackendTimeouts() Upstream {
	if c == nil || c.Parameters == nil {
		return Upstream{}
	}
	return c.Parameters.BackendTimeouts
}

// WithDefaultTimeouts returns a copy of u in which unset timeouts are taken from defaults.
func (u Upstream) WithDefaultTimeouts(defaults Upstream) Upstream {
	u.ConnectTimeout = cmp.Or(u.ConnectTimeout, defaults.ConnectTimeout)
	u.ReadTimeout = cmp.Or(u.ReadTimeout, defaults.ReadTimeout)
	u.SendTimeout = cmp.Or(u.SendTimeout, defaults.SendTimeout)
	return u
}

// ProxyConfig returns the settings of the Ingress's class, from ingress-nginx or from the class's parameters. It
// returns nil if there are neither.
func (i *Ingress) ProxyConfig() *ProxyConfig { return cmp.Or(i.TakenOverConfig, i.Parameters) }

// SharedAddressParameters returns the IngressClass parameters that apply to connections to the proxy's main address, or
// nil if there are none.
func (s *Snapshot) SharedAddressParameters() *ProxyConfig {
	for _, c := range s.ClassParameters {
		if c.Placement == AtExclusiveAddress {
			return c
		}
	}
	return nil
}

// SetClassParameters sets Snapshot.ClassParameters. The caller must not modify configs afterwards.
func (e *Editor) SetClassParameters(configs []*ProxyConfig) { e.snapshot.ClassParameters = configs }
