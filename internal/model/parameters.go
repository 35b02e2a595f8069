package model

import (
	"cmp"
	"strings"
)

// Parameters marks a Controller that was read from the parameters of a Gateway or of one of minato's IngressClasses.
// Such a Controller has only the settings that its keys ask for, and none of the habits of ingress-nginx.
type Parameters struct {
	Keys     []string // those in force, as "key=value", sorted
	Backends Upstream // only its timeouts; they count where a route or an Ingress has none
	HTTP3    bool
	Internal bool // see InternalKey
}

// InternalKey is the parameter that gives a Gateway only a ClusterIP. Releases that do not know it reject every key
// that starts with "block-". So an older leader stops such a Gateway, and does not give it a load balancer.
const InternalKey = "block-external-access"

// Internal reports whether the parameters ask for only a ClusterIP. g may be nil.
func (g *Gateway) Internal() bool {
	return g != nil && g.Parameters != nil && g.Parameters.Parameters != nil && g.Parameters.Parameters.Internal
}

// IsInternalFront reports whether the Service belongs to a Gateway, and has the type ClusterIP. Unlike
// Gateway.Internal, it also holds while the parameters cannot be read. s may be nil.
func (s *Service) IsInternalFront() bool {
	return s != nil && s.GatewayUID != "" && s.Type == TypeClusterIP
}

// TakenOver reports whether c, which may be nil, belongs to a class of ingress-nginx.
func (c *Controller) TakenOver() bool { return c != nil && c.Parameters == nil }

// WantsHTTP3 reports whether the parameters ask for HTTP/3. c may be nil.
func (c *Controller) WantsHTTP3() bool { return c != nil && c.Parameters != nil && c.Parameters.HTTP3 }

// Keys returns the parameters in force. c may be nil.
func (c *Controller) Keys() []string {
	if c == nil || c.Parameters == nil {
		return nil
	}
	return c.Parameters.Keys
}

// KeysText returns the parameters in force for a line of text, with a space before them; empty if there are none.
func (c *Controller) KeysText() string {
	if len(c.Keys()) == 0 {
		return ""
	}
	return " parameters={" + strings.Join(c.Keys(), "; ") + "}"
}

// BackendTimeouts returns the timeouts that the parameters have for backends. c may be nil.
func (c *Controller) BackendTimeouts() Upstream {
	if c == nil || c.Parameters == nil {
		return Upstream{}
	}
	return c.Parameters.Backends
}

// OrTimeouts returns u with the timeouts of defaults in place of those that it lacks.
func (u Upstream) OrTimeouts(defaults Upstream) Upstream {
	u.Connect = cmp.Or(u.Connect, defaults.Connect)
	u.Read, u.Send = cmp.Or(u.Read, defaults.Read), cmp.Or(u.Send, defaults.Send)
	return u
}

// Settings returns those of the Ingress's class, whether that was taken over or has parameters; nil if it has none.
func (i *Ingress) Settings() *Controller { return cmp.Or(i.Controller, i.Parameters) }

// MainParameters returns those of the IngressClass that decides about connections at the shared address; nil if it has
// none.
func (s *Snapshot) MainParameters() *Controller {
	for _, c := range s.ClassParameters {
		if c.Placement == AtOnlyAddress {
			return c
		}
	}
	return nil
}

// SetClassParameters sets Snapshot.ClassParameters. The caller must not change them afterwards.
func (e *Edit) SetClassParameters(all []*Controller) { e.s.ClassParameters = all }
