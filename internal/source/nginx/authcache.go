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

// readAuthCache reads which answers of the server of auth-url are used again; nil if none is.
func (r *reader) readAuthCache() *model.AuthCache {
	c := &model.AuthCache{Key: r.getTemplate("auth-cache-key")}
	for _, entry := range splitList(cmp.Or(r.getString("auth-cache-duration"), "200 202 401 5m")) {
		times, ok := parseCacheDuration(entry)
		if !ok && r.class != nil { // ingress-nginx refuses the requests too
			r.failClosed("auth-cache-duration", "%.50q is not a list of statuses with a time", entry)
		} else if !ok {
			r.reportProblem("auth-cache-duration", `no answer is kept; write statuses and a time, like "200 202 10m, 401 30s"`)
		}
		c.TTLs = append(c.TTLs, times...)
		if !ok {
			return nil
		}
	}

	if len(c.Key) == 0 {
		return nil
	}
	return c
}

var cacheDurationPattern = regexp.MustCompile(`^((?:(?:[1-5]\d\d|any) +)*)((?:\d+(?:ms|[yMwdhms]) *)+)$`)

// parseCacheDuration reads the arguments of proxy_cache_valid.
func parseCacheDuration(entry string) (all []model.StatusTTL, ok bool) {
	m := cacheDurationPattern.FindStringSubmatch(entry)
	if m == nil {
		return nil, false
	}
	valid, _, ok := parseTimeSpan(m[2])
	for word := range strings.FieldsSeq(cmp.Or(m[1], "200 301 302")) {
		status, _ := strconv.Atoi(word) // 0 for "any"
		all = append(all, model.StatusTTL{Status: status, TTL: valid})
	}
	return all, ok
}

// readAuthHeadersRef reads the name of the ConfigMap with headers for the server of auth-url. That server would learn its
// content, so it must be in the namespace of the Ingress, unless the administrator allows others.
func (r *reader) readAuthHeadersRef() model.ObjectName {
	const annotation = "auth-proxy-set-headers"
	text := r.getString(annotation)
	if text == "" || r.namespace == "" { // global-auth-url has no such key
		return model.ObjectName{}
	}
	if !strings.Contains(text, "/") {
		text = r.namespace + "/" + text
	}

	name, err := model.ParseObjectName(text)
	switch {
	case err != nil:
		r.failClosed(annotation, "%v", err)
	case name.Namespace != r.namespace && (r.class == nil || !r.class.TLS.AllowCrossNamespace):
		r.failClosed(annotation, "it names a ConfigMap of another namespace")
	default:
		return name
	}
	return model.ObjectName{}
}

// ParseAuthHeaders reads the data of the ConfigMap of auth-proxy-set-headers. Its values may have variables.
func ParseAuthHeaders(data map[string]string) (all []model.Header, err error) {
	var r reader
	for _, name := range slices.Sorted(maps.Keys(data)) {
		text := strings.TrimSpace(data[name])
		if !headerNamePattern.MatchString(name) || strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c == 0x7f }) {
			return nil, fmt.Errorf("key %.50q and its value are not a header", name)
		}
		value, err := r.parseTemplate(text)
		if err != nil {
			return nil, fmt.Errorf("key %.50q: %w", name, err)
		}
		all = append(all, model.Header{Name: name, Value: value})
	}
	return all, nil
}
