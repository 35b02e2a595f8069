package gateway

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// parameterSources collects the ConfigMaps of a class and of a Gateway.
type parameterSources struct {
	configMaps  []nginx.ParameterMap
	pending     bool     // one of them has been asked for, and the answer is still missing
	invalidRefs problems // references that name no ConfigMap
}

// IsInvalidName reports whether no ConfigMap or Secret can have a name.
func IsInvalidName(n model.ObjectName) bool {
	return n.Name == "" || // the usual case, for which the validation would format its errors
		len(validation.IsDNS1123Label(n.Namespace))+len(validation.IsDNS1123Subdomain(n.Name)) > 0
}

// addConfigMap looks up the target of a parametersRef, and returns it for further settings; nil if it cannot be a ConfigMap.
func (p *parameterSources) addConfigMap(j *join, to model.ObjectRef) *nginx.ParameterMap {
	if to.Kind != KindConfigMap || IsInvalidName(to.ObjectName) {
		p.invalidRefs.add(problemf(v1.GatewayReasonInvalidParameters, "minato does not read %s; let parametersRef name a "+
			`ConfigMap, with the group "" and, in a GatewayClass, with its namespace`, to))
		return nil
	}
	j.dependOn(to)
	m, read := j.Parameters(to.ObjectName)
	p.configMaps = append(p.configMaps, m)
	p.pending = p.pending || !read
	return &p.configMaps[len(p.configMaps)-1]
}

// classParameters looks up those of a class, which may be nil.
func (j *join) classParameters(class *vertex) (p parameterSources) {
	if class != nil && class.class.ParametersRef != nil {
		api := class.class.ParametersRef
		p.addConfigMap(j, newObjectRef(qualifiedKind(string(api.Group), string(api.Kind)), stringOr(api.Namespace, ""), string(api.Name)))
	}
	return p
}

// parseConfig returns the settings, or nil without any ConfigMap, and why their owner is refused.
func (p *parameterSources) parseConfig() (*model.ProxyConfig, problems) {
	if len(p.configMaps) == 0 {
		return nil, p.invalidRefs
	}
	c := nginx.ParseParameters(p.configMaps...)
	all := p.invalidRefs
	if len(c.FailClosedSettings) > 0 {
		all.add(problemf(v1.GatewayReasonInvalidParameters, "its parameters cannot be used: %s",
			strings.Join(c.FailClosedSettings, ", ")))
	}
	return c, all
}

// classConditions judges the parameters of a served class. While they are not read, its last verdict stays.
func (j *join) classConditions() model.Conditions {
	p := j.classParameters(j.vertex)
	if old, _ := j.out.Classes.Get(j.Ref.Name); p.pending && old != nil && old.Served {
		return old.Conditions
	}
	c, refused := p.parseConfig()
	if len(refused) > 0 {
		return model.Conditions{j.newCondition(model.Accepted, false, string(v1.GatewayClassReasonInvalidParameters),
			refused.String())}
	}
	return model.Conditions{j.withConfigFindings(j.acceptedCondition(), c)}
}

// withConfigFindings adds the keys that do not work as they are written to the message of a condition. c may be nil.
func (j *join) withConfigFindings(to model.Condition, c *model.ProxyConfig) model.Condition {
	if c == nil {
		return to
	}
	texts := append([]string{to.Message}, c.Findings.Texts()...)
	return j.newCondition(to.Type, to.True, to.Reason, strings.Join(texts, "; "))
}

// readParameters gives a Gateway its settings, and returns why it is refused.
func (j *join) readParameters(g *model.Gateway, api *v1.LocalParametersReference) (refused problems) {
	p := j.classParameters(j.lookupObject(newObjectRef(model.KindGatewayClass, "", g.Class)))
	// A Gateway in the namespace of the class's ConfigMap is no tenant, because its owner could edit that ConfigMap too.
	tenant := len(p.configMaps) == 0 || p.configMaps[0].Name.Namespace != j.Ref.Namespace
	if api != nil {
		to := newObjectRef(qualifiedKind(string(api.Group), string(api.Kind)), j.Ref.Namespace, api.Name)
		if m := p.addConfigMap(j, to); m != nil && tenant {
			m.TenantOwned = true
			if j.allowsOtherNamespaces() {
				m.Ignored = append(m.Ignored, nginx.IgnoredKeys{
					Keys: nginx.TrustedProxyKeys,
					Reason: "the Gateway is open to other " +
						"namespaces, whose backends rely on the client's address; set it in the parameters of the GatewayClass",
				})
			}
		}
	}

	g.Parameters, refused = p.parseConfig()
	// A Gateway that serves must not stop for the moment between a new parametersRef and its ConfigMap. But its owner's
	// trust in proxies ends as soon as it takes the routes of others.
	old := j.out.Gateway(j.Ref.ObjectName)
	if !p.pending || old == nil || old.UID != g.UID || old.Class != g.Class || !old.Conditions.IsTrue(model.Accepted) {
		return refused
	}

	ofClass := g.Parameters.TrustedProxies
	g.Parameters = old.Parameters
	if g.Parameters != nil && tenant && j.allowsOtherNamespaces() {
		g.Parameters = new(*old.Parameters)
		g.Parameters.TrustedProxies = ofClass
	}
	return p.invalidRefs
}

// allowsOtherNamespaces reports whether routes of other namespaces may attach to the Gateway. A ListenerSet can let in any.
func (j *join) allowsOtherNamespaces() bool {
	sets := ptr.Deref(ptr.Deref(j.gateway.AllowedListeners, v1.AllowedListeners{}).Namespaces, v1.ListenerNamespaces{})
	return ptr.Deref(sets.From, v1.NamespacesFromNone) != v1.NamespacesFromNone ||
		slices.ContainsFunc(j.gateway.Listeners, func(l v1.Listener) bool {
			routes := ptr.Deref(ptr.Deref(l.AllowedRoutes, v1.AllowedRoutes{}).Namespaces, v1.RouteNamespaces{})
			return ptr.Deref(routes.From, v1.NamespacesFromSame) != v1.NamespacesFromSame
		})
}
