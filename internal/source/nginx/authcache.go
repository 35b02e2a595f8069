package nginx

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// readAuthCache reads the annotations for caching the responses of the auth server. It returns nil if none are cached.
func (r *reader) readAuthCache() *model.AuthCache {
	cache := &model.AuthCache{Key: r.getTemplate("auth-cache-key")}

	durations := cmp.Or(r.getString("auth-cache-duration"), "200 202 401 5m")
	for _, entry := range splitList(durations) {
		ttls, ok := parseCacheDuration(entry)
		if !ok {
			if r.takenOverClass != nil { // ingress-nginx rejects all requests if a duration is invalid, so do the same
				r.failClosed("auth-cache-duration", "%.50q is not a list of statuses with a time", entry)
			} else {
				r.reportProblem("auth-cache-duration", `no answer is kept; write statuses and a time, like "200 202 10m, 401 30s"`)
			}
			return nil
		}
		cache.TTLs = append(cache.TTLs, ttls...)
	}

	// Without a key nothing is cached. This is checked last, so that invalid durations are still reported.
	if len(cache.Key) == 0 {
		return nil
	}
	return cache
}

// cacheDurationPattern matches optional status codes followed by a duration, such as "200 202 10m".
var cacheDurationPattern = regexp.MustCompile(`^((?:(?:[1-5]\d\d|any) +)*)((?:\d+(?:ms|[yMwdhms]) *)+)$`)

// parseCacheDuration parses one entry of auth-cache-duration, which has the syntax of nginx's proxy_cache_valid.
func parseCacheDuration(entry string) (ttls []model.StatusTTL, ok bool) {
	match := cacheDurationPattern.FindStringSubmatch(entry)
	if match == nil {
		return nil, false
	}

	statuses := cmp.Or(match[1], "200 301 302")
	ttl, _, ok := parseNginxDuration(match[2])
	for word := range strings.FieldsSeq(statuses) {
		status, _ := strconv.Atoi(word) // 0 for "any"
		ttls = append(ttls, model.StatusTTL{Status: status, TTL: ttl})
	}
	return ttls, ok
}

// readAuthHeadersConfigMap returns the name of the ConfigMap with extra headers for the auth server. The ConfigMap must
// be in the Ingress's namespace, unless the administrator allows references across namespaces. Otherwise an Ingress
// could send another namespace's ConfigMap to its own auth server.
func (r *reader) readAuthHeadersConfigMap() model.ObjectName {
	const annotation = "auth-proxy-set-headers"
	ref := r.getString(annotation)
	if ref == "" || r.namespace == "" { // global-auth-* keys have no namespace, and do not support this setting
		return model.ObjectName{}
	}
	if !strings.Contains(ref, "/") {
		ref = r.namespace + "/" + ref
	}

	name, err := model.ParseObjectName(ref)
	if err != nil {
		r.failClosed(annotation, "%v", err)
		return model.ObjectName{}
	}

	crossNamespaceAllowed := r.takenOverClass != nil && r.takenOverClass.TLS.AllowCrossNamespace
	if name.Namespace != r.namespace && !crossNamespaceAllowed {
		r.failClosed(annotation, "it names a ConfigMap of another namespace")
		return model.ObjectName{}
	}
	return name
}

// ParseAuthHeaders parses the ConfigMap that auth-proxy-set-headers refers to. Its values may contain variables.
func ParseAuthHeaders(data map[string]string) (headers []model.Header, err error) {
	isControl := func(c rune) bool { return c < ' ' || c == 0x7f }

	var r reader
	for _, name := range slices.Sorted(maps.Keys(data)) {
		text := strings.TrimSpace(data[name])
		if !headerNamePattern.MatchString(name) || strings.ContainsFunc(text, isControl) {
			return nil, fmt.Errorf("key %.50q and its value are not a header", name)
		}

		value, err := r.parseTemplate(text)
		if err != nil {
			return nil, fmt.Errorf("key %.50q: %w", name, err)
		}
		headers = append(headers, model.Header{Name: name, Value: value})
	}
	return headers, nil
}
