package source

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// IngressConfigMap is a ConfigMap that an Ingress or an ingress class refers to. Most of these contain HTTP headers.
type IngressConfigMap struct {
	Name           model.ObjectName
	headers        []model.Header
	headersProblem string // why some or all headers are missing

	data              map[string]string // the raw data, for settings that parse it themselves
	binaryDataProblem string            // why the ConfigMap is invalid as IngressClass parameters
	isMissing         bool
	isForbidden       bool // the ConfigMap is missing because minato cannot read it
}

// MissingHeadersConfigMap returns a placeholder for an unavailable ConfigMap. readErr says why minato cannot read the
// ConfigMap, and is nil if the ConfigMap does not exist.
func MissingHeadersConfigMap(name model.ObjectName, readErr error) *IngressConfigMap {
	return &IngressConfigMap{
		Name:           name,
		headersProblem: missingReason(readErr, reasonNoConfigMap),
		isMissing:      true,
		isForbidden:    readErr != nil,
	}
}

// ConvertHeadersConfigMap converts a ConfigMap that maps header names to values.
func ConvertHeadersConfigMap(configMap *corev1.ConfigMap) *IngressConfigMap {
	out := &IngressConfigMap{
		Name:              model.NameOf(configMap),
		data:              configMap.Data,
		binaryDataProblem: binaryDataProblem(configMap),
	}

	var unusable []string
	for _, name := range slices.Sorted(maps.Keys(configMap.Data)) {
		if h, ok := nginx.ParseResponseHeader(name, configMap.Data[name]); ok {
			out.headers = append(out.headers, h)
		} else {
			unusable = append(unusable, name)
		}
	}

	if len(unusable) > 0 {
		out.headersProblem = "these keys and their values are not headers: " + strings.Join(unusable, ", ")
	}
	return out
}

// HeaderConfigMapRefs returns the ConfigMaps from which an Ingress takes headers, for responses and for authentication
// requests. ing may be nil.
func HeaderConfigMapRefs(ing *model.Ingress) []model.ObjectName {
	if ing == nil {
		return nil
	}
	return validRefsIfServed(ing, ing.Policy().HeadersConfigMap, authHeadersConfigMap(ing))
}

// standardHeaders lists glob patterns for well-known response headers, whose values are never secret. It omits header
// names such as "server", which could also be the key of an unrelated setting in a ConfigMap.
const standardHeaders = "access-control-* cache-control clear-site-data content-disposition content-language " +
	"content-security-policy* content-type cross-origin-* feature-policy permissions-policy referrer-policy report-to " +
	"reporting-endpoints strict-transport-security timing-allow-origin x-content-type-options x-dns-prefetch-control " +
	"x-download-options x-frame-options x-permitted-cross-domain-policies x-robots-tag x-ua-compatible x-xss-protection"

// addResponseHeaders adds the response headers from the ConfigMap that an Ingress refers to. If the ConfigMap is in
// another namespace, only standardHeaders are used. Otherwise an Ingress could expose the content of any ConfigMap in
// its responses.
func (j *joiner) addResponseHeaders(ing *model.Ingress) {
	name := ing.Policy().HeadersConfigMap
	if name == (model.ObjectName{}) {
		return
	}

	configMap := cmp.Or(j.IngressConfigMaps.byName[name], MissingHeadersConfigMap(name, nil))
	// The headers may protect clients, as Content-Security-Policy does. Do not interrupt requests while a newly named
	// ConfigMap is being read.
	if configMap.isMissing && j.IngressConfigMaps.isLoaded(name) {
		ing.FailClosed(fmt.Sprintf("%scustom-headers (ConfigMap %s: %s)", nginx.AnnotationPrefix, name,
			configMap.headersProblem))
		return
	}

	headers := configMap.headers
	problem := configMap.headersProblem
	if name.Namespace != ing.Name.Namespace {
		headers = slices.DeleteFunc(slices.Clone(headers), func(h model.Header) bool {
			return !ingress.MatchesAny(standardHeaders, strings.ToLower(h.Name))
		})
		if len(headers) < len(configMap.data) {
			problem = "only standard ones are used of a ConfigMap in another namespace"
		}
	}

	ing.EditPolicy().ResponseHeaders = slices.Concat(ing.Policy().ResponseHeaders, headers)
	if problem != "" {
		ing.Findings.Add(model.ConfigMapUnusable.Findingf("responses lack headers of ConfigMap %s: %s", name, problem))
	}

	// minato sends the headers anyway, but warns that ingress-nginx would have rejected them.
	if ing.TakenOverConfig != nil && !allowsAllHeaders(ing.TakenOverConfig, configMap.data) {
		ing.Findings.Add(model.SettingIgnored.Findingf("unlike minato, ingress-nginx answers with error 503, because its "+
			"key global-allowed-response-headers lacks a header of ConfigMap %s", name))
	}
}

// allowsAllHeaders reports whether the ingress-nginx setting global-allowed-response-headers lists all of headers.
func allowsAllHeaders(config *model.ProxyConfig, headers map[string]string) bool {
	for name := range headers {
		if !slices.Contains(config.Headers.AllowedCustomHeaders, name) {
			return false
		}
	}
	return true
}
