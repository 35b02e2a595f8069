package model

import (
	"cmp"
	"strings"
)

// Parameters marks a Controller that was read from the parameters of a Gateway or of one of minato's IngressClasses.
// Such a Controller has only the settings that its keys ask for, and none of the habits of ingress-nginx.
type Parameters struct {
	Keys            []string // those in force, as "key=value", sorted
	BackendTimeouts Upstream // only its timeouts; they count where a route or an Ingress has none
	HTTP3           bool
	Internal        bool // see InternalParameter
}

// InternalParameter is the parameter that gives a Gateway only a ClusterIP. Releases that do not know it reject every
// key that starts with "block-". So an older leader stops such a Gateway, and does not give it a load balancer.
const InternalParameter = "block-external-access"

// IsInternal reports whether the parameters ask for only a ClusterIP. g may be nil.
func (g *Gateway) IsInternal() bool {
	return g != nil && g.Parameters != nil && g.Parameters.Parameters != nil && g.Parameters.Parameters.Internal
}

// IsInternalGatewayService reports whether the Service belongs to a Gateway, and has the type ClusterIP. Unlike
// Gateway.IsInternal, it also holds while the parameters cannot be read. s may be nil.
func (s *Service) IsInternalGatewayService() bool {
	return s != nil && s.GatewayUID != "" && s.Type == TypeClusterIP
}

// IsTakenOver reports whether c, which may be nil, belongs to a class of ingress-nginx.
func (c *ProxyConfig) IsTakenOver() bool { return c != nil && c.Parameters == nil }

// HTTP3Enabled reports whether the parameters ask for HTTP/3. c may be nil.
func (c *ProxyConfig) HTTP3Enabled() bool {
	return c != nil && c.Parameters != nil && c.Parameters.HTTP3
}

// ParameterKeys returns the parameters in force. c may be nil.
func (c *ProxyConfig) ParameterKeys() []string {
	if c == nil || c.Parameters == nil {
		return nil
	}
	return c.Parameters.Keys
}

// ParameterSummary returns the parameters in force for a line of text, with a space before them; empty if there are
// none.
func (c *ProxyConfig) ParameterSummary() string {
	if len(c.ParameterKeys()) == 0 {
		return ""
	}
	return " parameters={" + strings.Join(c.ParameterKeys(), "; ") + "}"
}

// BackendTimeouts returns the timeouts that the parameters have for backends. c may be nil.
func (c *ProxyConfig) BackendTimeouts() Upstream {
	if c == nil || c.Parameters == nil {
		return Upstream{}
	}
	return c.Parameters.BackendTimeouts
}

// WithDefaultTimeouts returns u with the timeouts of defaults in place of those that it lacks.
func (u Upstream) WithDefaultTimeouts(defaults Upstream) Upstream {
	u.ConnectTimeout = cmp.Or(u.ConnectTimeout, defaults.ConnectTimeout)
	u.ReadTimeout = cmp.Or(u.ReadTimeout, defaults.ReadTimeout)
	u.SendTimeout = cmp.Or(u.SendTimeout, defaults.SendTimeout)
	return u
}

// ProxyConfig returns those of the Ingress's class, whether that was taken over or has parameters; nil if it has none.
func (i *Ingress) ProxyConfig() *ProxyConfig { return cmp.Or(i.TakenOverConfig, i.Parameters) }

// SharedAddressParameters returns those of the IngressClass that decides about connections at the shared address; nil
// if it has none.
func (s *Snapshot) SharedAddressParameters() *ProxyConfig {
	for _, c := range s.ClassParameters {
		if c.Placement == AtExclusiveAddress {
			return c
		}
	}
	return nil
}

// SetClassParameters sets Snapshot.ClassParameters. The caller must not change them afterwards.
func (e *Editor) SetClassParameters(configs []*ProxyConfig) { e.snapshot.ClassParameters = configs }
