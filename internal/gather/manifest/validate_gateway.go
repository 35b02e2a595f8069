package manifest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/gather/manifest/document"
)

// checkGatewayAPI applies the validation rules of the Gateway API CRDs that affect connections.
func (f *fieldErrors) checkGatewayAPI(spec *field.Path, o *object) {
	switch t := o.typed.(type) {
	case *gatewayv1.GatewayClass:
		f.require(spec.Child("controllerName"), t.Spec.ControllerName != "", "")
	case *gatewayv1.Gateway:
		f.require(spec.Child("gatewayClassName"), t.Spec.GatewayClassName != "", "")
		f.checkListeners(spec.Child("listeners"), t.Spec.Listeners)
	case *gatewayv1.ListenerSet:
		f.checkListeners(spec.Child("listeners"), document.DecodeLenient[listenerOwner](o.json).Spec.Listeners)
	case *gatewayv1.HTTPRoute:
		for i, rule := range t.Spec.Rules {
			f.checkHTTPRule(spec.Child("rules").Index(i), rule)
		}
	case *gatewayv1.ReferenceGrant:
		f.require(spec.Child("from"), len(t.Spec.From) > 0, "")
		f.require(spec.Child("to"), len(t.Spec.To) > 0, "")
	}

	if strings.HasSuffix(o.kind, "Route") {
		f.checkRoute(spec, document.DecodeLenient[commonRoute](o.json))
	}
}

func validateHostname(s string) []string {
	return validation.IsDNS1123Subdomain(strings.TrimPrefix(s, "*."))
}

func (f *fieldErrors) checkPortNumber(path *field.Path, port gatewayv1.PortNumber) {
	for _, complaint := range validation.IsValidPortNum(int(port)) {
		*f = append(*f, field.Invalid(path, port, complaint))
	}
}

func (f *fieldErrors) checkListeners(list *field.Path, listeners []gatewayv1.Listener) {
	f.require(list, len(listeners) > 0, "")
	names := map[string]bool{}
	sockets := map[string]bool{}
	for i, l := range listeners {
		path := list.Index(i)
		if f.require(path.Child("name"), l.Name != "", "") {
			f.checkRule(path.Child("name"), string(l.Name), validation.IsDNS1123Subdomain)
			f.checkUnique(path.Child("name"), string(l.Name), names)
		}

		f.checkPortNumber(path.Child("port"), l.Port)
		f.require(path.Child("protocol"), l.Protocol != "", "")
		socket := strings.TrimSpace(fmt.Sprint(l.Protocol, " ", l.Port, " ", ptr.Deref(l.Hostname, "")))
		f.checkUnique(path, socket, sockets)
		if l.Hostname != nil {
			f.checkRule(path.Child("hostname"), string(*l.Hostname), validateHostname)
		}

		isL4 := l.Protocol == "TCP" || l.Protocol == "UDP"
		f.forbid(path.Child("hostname"), isL4 && l.Hostname != nil, "TCP and UDP have no host names")
		f.forbid(path.Child("tls"), l.TLS != nil && (isL4 || l.Protocol == "HTTP"), "it is only for HTTPS and TLS")
		if l.TLS != nil {
			mode := ptr.Deref(l.TLS.Mode, gatewayv1.TLSModeTerminate)
			checkOneOf(f, path.Child("tls", "mode"), mode, "Terminate", "Passthrough")
			f.forbid(path.Child("tls", "mode"), l.Protocol == "HTTPS" && mode == "Passthrough", "use the protocol TLS")
			f.require(path.Child("tls", "certificateRefs"),
				mode != "Terminate" || len(l.TLS.CertificateRefs)+len(l.TLS.Options) > 0, "")
		}

		if a := l.AllowedRoutes; a != nil && a.Namespaces != nil && a.Namespaces.From != nil {
			checkOneOf(f, path.Child("allowedRoutes", "namespaces", "from"), *a.Namespaces.From, "All", "Selector", "Same")
		}
	}
}

func (f *fieldErrors) checkRoute(spec *field.Path, r commonRoute) {
	for i, p := range r.Spec.ParentRefs {
		f.require(spec.Child("parentRefs").Index(i).Child("name"), p.Name != "", "")
	}

	for i, host := range r.Spec.Hostnames {
		f.checkRule(spec.Child("hostnames").Index(i), host, validateHostname)
	}

	for i, rule := range r.Spec.Rules {
		for k, b := range rule.BackendRefs {
			path := spec.Child("rules").Index(i).Child("backendRefs").Index(k)
			f.require(path.Child("name"), b.Name != "", "")
			isService := ptr.Deref(b.Kind, "Service") == "Service" && ptr.Deref(b.Group, "") == ""
			f.require(path.Child("port"), b.Port != nil || !isService, "a Service needs one")
			if b.Port != nil {
				f.checkPortNumber(path.Child("port"), *b.Port)
			}
			f.forbid(path.Child("weight"), ptr.Deref(b.Weight, 1) < 0, "it must not be negative")
		}
	}
}

func (f *fieldErrors) checkHTTPRule(rulePath *field.Path, rule gatewayv1.HTTPRouteRule) {
	hasSinglePrefixMatch := len(rule.Matches) <= 1
	for i, m := range rule.Matches {
		path := ptr.Deref(m.Path, gatewayv1.HTTPPathMatch{})
		kind := ptr.Deref(path.Type, gatewayv1.PathMatchPathPrefix)
		fieldPath := rulePath.Child("matches").Index(i).Child("path")
		checkOneOf(f, fieldPath.Child("type"), kind, "Exact", "PathPrefix", "RegularExpression")
		isAbsolute := strings.HasPrefix(ptr.Deref(path.Value, "/"), "/")
		f.forbid(fieldPath.Child("value"), kind != "RegularExpression" && !isAbsolute, `it must start with "/"`)
		hasSinglePrefixMatch = hasSinglePrefixMatch && kind == gatewayv1.PathMatchPathPrefix
	}

	for i, filter := range rule.Filters {
		fieldPath := rulePath.Child("filters").Index(i)
		hasSettings := map[gatewayv1.HTTPRouteFilterType]bool{
			"RequestHeaderModifier":  filter.RequestHeaderModifier != nil,
			"ResponseHeaderModifier": filter.ResponseHeaderModifier != nil,
			"RequestMirror":          filter.RequestMirror != nil,
			"RequestRedirect":        filter.RequestRedirect != nil,
			"URLRewrite":             filter.URLRewrite != nil,
			"CORS":                   filter.CORS != nil,
			"ExternalAuth":           filter.ExternalAuth != nil,
			"ExtensionRef":           filter.ExtensionRef != nil,
		}
		if settings, known := hasSettings[filter.Type]; !known {
			checkOneOf(f, fieldPath.Child("type"), filter.Type, slices.Sorted(maps.Keys(hasSettings))...)
		} else {
			f.require(fieldPath, settings, "the settings of the type "+string(filter.Type))
		}

		f.forbid(fieldPath, filter.RequestRedirect != nil && len(rule.BackendRefs) > 0, "a redirect has no backendRefs")

		pathModifier := ptr.Deref(filter.URLRewrite, gatewayv1.HTTPURLRewriteFilter{}).Path
		if filter.RequestRedirect != nil {
			pathModifier = filter.RequestRedirect.Path
		}
		f.forbid(fieldPath, pathModifier != nil && pathModifier.ReplacePrefixMatch != nil && !hasSinglePrefixMatch,
			"replacePrefixMatch needs exactly one match, of the type PathPrefix")
	}
}
