package filter

import (
	"crypto/sha256"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/upstream"
)

// authCacheKey returns the key under which the auth server's response to this request is cached. The key covers the
// variables in auth-cache-key and everything that ingress-nginx adds to it. It also covers the auth server and the
// requested host, because the hosts of a wildcard rule would otherwise share a key.
func authCacheKey(x *exchange, serverURL string, cache *model.AuthCache) upstream.CacheKey {
	key := make([]byte, 0, 512)
	appendPart := func(part string) { // the length prefix keeps the parts unambiguous
		key = strconv.AppendInt(key, int64(len(part)), 10)
		key = append(key, ':')
		key = append(key, part...)
	}

	appendPart(serverURL)
	appendPart(x.variableValue("host"))
	appendPart(x.rule.Host)
	appendPart(x.rule.Source.Namespace)
	appendPart(x.rule.Source.Name)
	appendPart(x.rule.OriginalPath)
	appendPart(x.rule.Type.String())

	// Add each variable of auth-cache-key twice: its value, and the raw client input that the value comes from.
	for i, part := range cache.Key {
		if part.Variable == "" {
			continue
		}
		variable := cache.Key[i : i+1]
		appendPart(x.expandTemplate(variable))
		appendPart(x.expander.Expand(variable, func(name string) string { return rawVariableValue(x, name) }))
	}
	return upstream.CacheKey{Settings: cache, RequestHash: sha256.Sum256(key)}
}

// rawVariableValue returns the raw request headers that a variable is derived from, for use in the auth cache key. The
// variable's value may omit a repeated header or a malformed cookie that the auth server still reads. With only that
// value in the key, different users could share a cached response.
func rawVariableValue(x *exchange, variable string) string {
	prefix, name, _ := strings.Cut(variable, "_")
	switch {
	case prefix == "http":
		return x.joinHeaderValues(name, "\n")
	case prefix == "cookie":
		var matching []string
		for cookie := range strings.SplitSeq(x.in.Header.JoinWith("Cookie", ";"), ";") {
			if strings.Contains(strings.ToLower(cookie), strings.ToLower(name)) {
				matching = append(matching, strings.TrimSpace(cookie))
			}
		}
		return strings.Join(matching, ";")
	case variable == "remote_user" && x.variableValue(variable) == "": // Authorization is not basic auth
		return x.in.Header.Get("Authorization")
	}
	return ""
}
