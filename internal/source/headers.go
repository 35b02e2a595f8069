package source

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// HeadersObject is a ConfigMap that an Ingress or a class names. Most have headers.
type HeadersObject struct {
	Name    model.ObjectName
	headers []model.Header
	problem string // why some of them are missing

	data              map[string]string // for the settings of a class, which read it in their own ways
	binaryDataProblem string            // see binaryDataProblem
	missing           bool
	forbidden         bool // it is missing, because it may not be read
}

// MissingHeadersConfigMap stands for a ConfigMap that does not exist, or that minato may not read. Then refused is the
// API's answer.
func MissingHeadersConfigMap(name model.ObjectName, readErr error) *HeadersObject {
	return &HeadersObject{
		Name:      name,
		problem:   missingReason(readErr, reasonNoConfigMap),
		missing:   true,
		forbidden: readErr != nil,
	}
}

// ConvertHeadersConfigMap converts a ConfigMap whose keys are names of headers.
func ConvertHeadersConfigMap(configMap *corev1.ConfigMap) *HeadersObject {
	out := &HeadersObject{Name: model.NameOf(configMap), data: configMap.Data, binaryDataProblem: binaryDataProblem(configMap)}
	var unusable []string
	for _, name := range slices.Sorted(maps.Keys(configMap.Data)) {
		if h, ok := nginx.ParseResponseHeader(name, configMap.Data[name]); ok {
			out.headers = append(out.headers, h)
		} else {
			unusable = append(unusable, name)
		}
	}
	if len(unusable) > 0 {
		out.problem = "these keys and their values are not headers: " + strings.Join(unusable, ", ")
	}
	return out
}

// HeaderConfigMapRefs returns the ConfigMap with headers for the responses of an Ingress, if it needs one. The Ingress
// may be nil.
func HeaderConfigMapRefs(ing *model.Ingress) []model.ObjectName {
	if ing == nil {
		return nil
	}
	return validRefs(ing, ing.Policy().HeadersConfigMap, authHeadersConfigMap(ing))
}

// standardHeaders are patterns of headers that are meant for responses, and so are no secrets. A ConfigMap may also
// have headers for backends, or other settings. Names that could be such a setting, like "server", are not in the list.
const standardHeaders = "access-control-* cache-control clear-site-data content-disposition content-language " +
	"content-security-policy* content-type cross-origin-* feature-policy permissions-policy referrer-policy report-to " +
	"reporting-endpoints strict-transport-security timing-allow-origin x-content-type-options x-dns-prefetch-control " +
	"x-download-options x-frame-options x-permitted-cross-domain-policies x-robots-tag x-ua-compatible x-xss-protection"

// joinHeaders adds the headers of the ConfigMap that an Ingress names. If it is in another namespace, the Ingress must
// not show what else it contains.
func (j *joiner) joinHeaders(ing *model.Ingress) {
	if ing.Policy().HeadersConfigMap == (model.ObjectName{}) {
		return
	}

	found := cmp.Or(j.Headers.byName[ing.Policy().HeadersConfigMap],
		MissingHeadersConfigMap(ing.Policy().HeadersConfigMap, nil))
	headers := found.headers
	problem := found.problem
	if ing.Policy().HeadersConfigMap.Namespace != ing.Name.Namespace {
		headers = slices.DeleteFunc(slices.Clone(headers), func(h model.Header) bool {
			return !ingress.MatchesAny(standardHeaders, strings.ToLower(h.Name))
		})
		if len(headers) < len(found.data) {
			problem = "only standard ones are used of a ConfigMap in another namespace"
		}
	}

	ing.EditPolicy().ResponseHeaders = slices.Concat(ing.Policy().ResponseHeaders, headers)
	if problem != "" {
		ing.Findings.Add(model.ConfigMapUnusable.Findingf("responses lack headers of ConfigMap %s: %s",
			ing.Policy().HeadersConfigMap, problem))
	}

	unlisted := func(name string) bool { return !slices.Contains(ing.TakenOverConfig.Headers.Allowed, name) }
	if ing.TakenOverConfig != nil && slices.ContainsFunc(slices.Collect(maps.Keys(found.data)), unlisted) {
		ing.Findings.Add(model.SettingIgnored.Findingf("unlike minato, ingress-nginx answers with error 503, because its key "+
			"global-allowed-response-headers lacks a header of ConfigMap %s", ing.Policy().HeadersConfigMap))
	}
}
