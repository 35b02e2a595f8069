package filter

import (
	"crypto/sha256"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/upstream"
)

// authCacheKey returns the key for the answer of a server to a request. Beside the text of auth-cache-key, it has all
// that ingress-nginx puts there. It also has the server and the requested host, which a wildcard would leave out.
func authCacheKey(x *exchange, server string, c *model.AuthCache) upstream.CacheKey {
	r := x.rule
	text := make([]byte, 0, 512)
	add := func(part string) { text = append(append(strconv.AppendInt(text, int64(len(part)), 10), ':'), part...) }
	for _, part := range [...]string{server, x.variableValue("host"), r.Host, r.Source.Namespace, r.Source.Name, r.OriginalPath,
		r.Type.String()} {
		add(part)
	}

	for i, part := range c.Key {
		variable := c.Key[i : i+1]
		if part.Variable != "" {
			add(x.expandTemplate(variable))
			add(x.expander.Expand(variable, func(name string) string { return rawVariableValue(x, name) }))
		}
	}
	return upstream.CacheKey{Settings: c, RequestHash: sha256.Sum256(text)}
}

// rawVariableValue returns all that a client has sent for a variable. The value alone may lack a repeated header or a
// malformed cookie, which the server still reads. Different users would then have the same key.
func rawVariableValue(x *exchange, variable string) string {
	h := x.in.Header
	switch kind, name, _ := strings.Cut(variable, "_"); {
	case kind == "http":
		return x.joinHeaderValues(name, "\n")
	case kind == "cookie":
		var all []string
		for cookie := range strings.SplitSeq(h.JoinWith("Cookie", ";"), ";") {
			if strings.Contains(strings.ToLower(cookie), strings.ToLower(name)) {
				all = append(all, strings.TrimSpace(cookie))
			}
		}
		return strings.Join(all, ";")
	case variable == "remote_user" && x.variableValue(variable) == "":
		return h.Get("Authorization")
	}
	return ""
}
