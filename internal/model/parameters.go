package model

import (
	"cmp"
	"strings"
)

// Parameters marks a ProxyConfig that was read from the parameters of a Gateway or of one of minato's own
// IngressClasses. Such a ProxyConfig has only the settings that its keys set, and none of the implicit behavior of
// ingress-nginx.
type Parameters struct {
	Keys            []string // the accepted parameters as "key=value", sorted
	BackendTimeouts Upstream // default timeouts for routes and Ingresses; the other fields are unused
	HTTP3           bool
	Internal        bool // see InternalParameter
}

// InternalParameter is the parameter that gives a Gateway only a ClusterIP. Its name starts with "block-" because older
// releases reject all such keys. An older leader therefore stops serving the Gateway instead of exposing it through a
// load balancer.
const InternalParameter = "block-external-access"

// IsInternal reports whether the Gateway's parameters request only a ClusterIP. g may be nil.
func (g *Gateway) IsInternal() bool {
	return g != nil && g.Parameters != nil && g.Parameters.Parameters != nil && g.Parameters.Parameters.Internal
}

// IsInternalGatewayService reports whether s is a ClusterIP Service that belongs to a Gateway. Unlike
// Gateway.IsInternal, it also works while the parameters cannot be read. s may be nil.
func (s *Service) IsInternalGatewayService() bool {
	return s != nil && s.GatewayUID != "" && s.Type == TypeClusterIP
}

// IsTakenOver reports whether c belongs to a class that was taken over from ingress-nginx. c may be nil.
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

// ParameterSummary formats the accepted parameters, with a leading space, for appending to a line. It returns "" if
// there are none.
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

// ProxyConfig returns the settings of the Ingress's class. It returns nil unless the class was taken over or has
// parameters.
func (i *Ingress) ProxyConfig() *ProxyConfig { return cmp.Or(i.TakenOverConfig, i.Parameters) }

// SharedAddressParameters returns the parameters of the IngressClass that controls the connection settings at the
// shared address, or nil if there are none.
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
