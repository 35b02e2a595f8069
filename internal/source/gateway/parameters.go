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

// parameterSources collects the ConfigMaps that the parametersRefs of a GatewayClass and a Gateway refer to.
type parameterSources struct {
	configMaps  []nginx.ParametersConfigMap
	isLoading   bool     // at least one of the ConfigMaps is still being fetched
	invalidRefs problems // parametersRefs with a wrong kind or an invalid name
}

// IsInvalidName reports whether n is not a valid name for a ConfigMap or Secret.
func IsInvalidName(n model.ObjectName) bool {
	if n.Name == "" { // fast path: skip the validation, which would format error messages
		return true
	}
	return len(validation.IsDNS1123Label(n.Namespace)) > 0 || len(validation.IsDNS1123Subdomain(n.Name)) > 0
}

// addConfigMap looks up the target of a parametersRef, and returns the new entry so that the caller can adjust it. It
// returns nil if the reference is invalid.
func (p *parameterSources) addConfigMap(j *resolveJob, target model.ObjectRef) *nginx.ParametersConfigMap {
	if target.Kind != KindConfigMap || IsInvalidName(target.ObjectName) {
		p.invalidRefs.add(problemf(v1.GatewayReasonInvalidParameters, "minato does not read %s; let parametersRef name a "+
			`ConfigMap, with the group "" and, in a GatewayClass, with its namespace`, target))
		return nil
	}

	j.dependOn(target)
	configMap, loaded := j.Parameters(target.ObjectName)
	p.configMaps = append(p.configMaps, configMap)
	p.isLoading = p.isLoading || !loaded
	return &p.configMaps[len(p.configMaps)-1]
}

// classParameters looks up the parametersRef of a GatewayClass. class may be nil.
func (j *resolveJob) classParameters(class *vertex) parameterSources {
	var sources parameterSources
	if class != nil && class.class.ParametersRef != nil {
		ref := class.class.ParametersRef
		kind := qualifiedKind(string(ref.Group), string(ref.Kind))
		sources.addConfigMap(j, newObjectRef(kind, stringOr(ref.Namespace, ""), string(ref.Name)))
	}
	return sources
}

// parseConfig merges the ConfigMaps into one configuration, which is nil if there are none. It also returns the
// problems that prevent the GatewayClass or Gateway from being accepted.
func (p *parameterSources) parseConfig() (*model.ProxyConfig, problems) {
	if len(p.configMaps) == 0 {
		return nil, p.invalidRefs
	}

	config := nginx.ParseParameters(p.configMaps...)
	refusals := p.invalidRefs
	if len(config.FailClosedSettings) > 0 {
		refusals.add(problemf(v1.GatewayReasonInvalidParameters, "its parameters cannot be used: %s",
			strings.Join(config.FailClosedSettings, ", ")))
	}
	return config, refusals
}

// classConditions validates the parameters of a served GatewayClass and returns its conditions. While the ConfigMap is
// still being fetched, the class keeps its previous conditions.
func (j *resolveJob) classConditions() model.Conditions {
	sources := j.classParameters(j.vertex)
	old, _ := j.snapshot.Classes.Get(j.Ref.Name)
	if sources.isLoading && old != nil && old.Served {
		return old.Conditions
	}

	config, refusals := sources.parseConfig()
	if len(refusals) > 0 {
		reason := string(v1.GatewayClassReasonInvalidParameters)
		return model.Conditions{j.newCondition(model.Accepted, false, reason, refusals.String())}
	}
	return model.Conditions{j.withConfigFindings(j.acceptedCondition(), config)}
}

// withConfigFindings appends the findings of config, such as ignored keys, to the message of a condition. config may
// be nil.
func (j *resolveJob) withConfigFindings(cond model.Condition, config *model.ProxyConfig) model.Condition {
	if config == nil {
		return cond
	}
	texts := append([]string{cond.Message}, config.Findings.Texts()...)
	return j.newCondition(cond.Type, cond.True, cond.Reason, strings.Join(texts, "; "))
}

// readParameters sets g.Parameters from the ConfigMaps of the GatewayClass and of the Gateway itself. It returns the
// problems that prevent the Gateway from being accepted.
func (j *resolveJob) readParameters(g *model.Gateway, ref *v1.LocalParametersReference) problems {
	class := j.lookupObject(newObjectRef(model.KindGatewayClass, "", g.Class))
	sources := j.classParameters(class)

	// Treat the Gateway's owner as a tenant, who may set fewer keys. The exception is a Gateway in the same namespace as
	// the GatewayClass's ConfigMap, because its owner could edit that ConfigMap anyway.
	isTenant := len(sources.configMaps) == 0 || sources.configMaps[0].Name.Namespace != j.Ref.Namespace
	if ref != nil {
		kind := qualifiedKind(string(ref.Group), string(ref.Kind))
		configMap := sources.addConfigMap(j, newObjectRef(kind, j.Ref.Namespace, ref.Name))
		if configMap != nil && isTenant {
			j.restrictTenantKeys(configMap)
		}
	}

	config, refusals := sources.parseConfig()
	g.Parameters = config

	old := j.snapshot.Gateway(j.Ref.ObjectName)
	wasAccepted := old != nil && old.UID == g.UID && old.Class == g.Class && old.Conditions.IsTrue(model.Accepted)
	if !sources.isLoading || !wasAccepted {
		return refusals
	}

	// The ConfigMap of a new parametersRef is still being fetched. Keep the old parameters, so that the Gateway keeps
	// serving. One exception: a tenant may not choose the trusted proxies of a Gateway that other namespaces can use, so
	// those come from the class.
	classProxies := config.TrustedProxies
	g.Parameters = old.Parameters
	if g.Parameters != nil && isTenant && j.allowsOtherNamespaces() {
		g.Parameters = new(*old.Parameters)
		g.Parameters.TrustedProxies = classProxies
	}
	return sources.invalidRefs
}

// restrictTenantKeys marks the Gateway's ConfigMap as owned by a tenant, which limits the keys that it may set. If
// other namespaces may attach routes to the Gateway, the keys for trusted proxies are ignored too.
func (j *resolveJob) restrictTenantKeys(configMap *nginx.ParametersConfigMap) {
	configMap.TenantOwned = true
	if j.allowsOtherNamespaces() {
		configMap.Ignored = append(configMap.Ignored, nginx.IgnoredKeys{
			Keys: nginx.TrustedProxyKeys,
			Reason: "the Gateway is open to other " +
				"namespaces, whose backends rely on the client's address; set it in the parameters of the GatewayClass",
		})
	}
}

// allowsOtherNamespaces reports whether routes from other namespaces may attach to the Gateway. Allowing ListenerSets
// is enough for that, because a ListenerSet can admit any namespace.
func (j *resolveJob) allowsOtherNamespaces() bool {
	allowedListeners := ptr.Deref(j.gateway.AllowedListeners, v1.AllowedListeners{})
	setNamespaces := ptr.Deref(allowedListeners.Namespaces, v1.ListenerNamespaces{})
	if ptr.Deref(setNamespaces.From, v1.NamespacesFromNone) != v1.NamespacesFromNone {
		return true
	}

	return slices.ContainsFunc(j.gateway.Listeners, func(l v1.Listener) bool {
		allowedRoutes := ptr.Deref(l.AllowedRoutes, v1.AllowedRoutes{})
		routeNamespaces := ptr.Deref(allowedRoutes.Namespaces, v1.RouteNamespaces{})
		return ptr.Deref(routeNamespaces.From, v1.NamespacesFromSame) != v1.NamespacesFromSame
	})
}
