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

	data    map[string]string // for the settings of a class, which read it in their own ways
	binary  string            // see binaryKeys
	missing bool
	refused bool // it is missing, because it may not be read
}

// MissingHeadersConfigMap stands for a ConfigMap that does not exist, or that minato may not read. Then refused is the
// API's answer.
func MissingHeadersConfigMap(name model.ObjectName, refused error) *HeadersObject {
	return &HeadersObject{
		Name:    name,
		problem: whyMissing(refused, missingConfigMap),
		missing: true,
		refused: refused != nil,
	}
}

// ConvertHeadersConfigMap converts a ConfigMap whose keys are names of headers.
func ConvertHeadersConfigMap(o *corev1.ConfigMap) *HeadersObject {
	out := &HeadersObject{Name: model.NameOf(o), data: o.Data, binary: binaryKeys(o)}
	var unusable []string
	for _, name := range slices.Sorted(maps.Keys(o.Data)) {
		if h, ok := nginx.ParseResponseHeader(name, o.Data[name]); ok {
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
func HeaderConfigMapRefs(i *model.Ingress) []model.ObjectName {
	if i == nil {
		return nil
	}
	return references(i, i.Policy().HeadersConfigMap, authHeaderMap(i))
}

// standardHeaders are patterns of headers that are meant for responses, and so are no secrets. A ConfigMap may also
// have headers for backends, or other settings. Names that could be such a setting, like "server", are not in the list.
const standardHeaders = "access-control-* cache-control clear-site-data content-disposition content-language " +
	"content-security-policy* content-type cross-origin-* feature-policy permissions-policy referrer-policy report-to " +
	"reporting-endpoints strict-transport-security timing-allow-origin x-content-type-options x-dns-prefetch-control " +
	"x-download-options x-frame-options x-permitted-cross-domain-policies x-robots-tag x-ua-compatible x-xss-protection"

// joinHeaders adds the headers of the ConfigMap that an Ingress names. If it is in another namespace, the Ingress must
// not show what else it contains.
func (w *world) joinHeaders(i *model.Ingress) {
	if i.Policy().HeadersConfigMap == (model.ObjectName{}) {
		return
	}

	found := cmp.Or(w.Headers.known[i.Policy().HeadersConfigMap],
		MissingHeadersConfigMap(i.Policy().HeadersConfigMap, nil))
	headers := found.headers
	problem := found.problem
	if i.Policy().HeadersConfigMap.Namespace != i.Name.Namespace {
		headers = slices.DeleteFunc(slices.Clone(headers), func(h model.Header) bool {
			return !ingress.MatchesAny(standardHeaders, strings.ToLower(h.Name))
		})
		if len(headers) < len(found.data) {
			problem = "only standard ones are used of a ConfigMap in another namespace"
		}
	}

	i.EditPolicy().ResponseHeaders = slices.Concat(i.Policy().ResponseHeaders, headers)
	if problem != "" {
		i.Findings.Add(model.ConfigMapUnusable.Findingf("responses lack headers of ConfigMap %s: %s",
			i.Policy().HeadersConfigMap, problem))
	}

	unlisted := func(name string) bool { return !slices.Contains(i.TakenOverConfig.Headers.Allowed, name) }
	if i.TakenOverConfig != nil && slices.ContainsFunc(slices.Collect(maps.Keys(found.data)), unlisted) {
		i.Findings.Add(model.SettingIgnored.Findingf("unlike minato, ingress-nginx answers with error 503, because its key "+
			"global-allowed-response-headers lacks a header of ConfigMap %s", i.Policy().HeadersConfigMap))
	}
}
