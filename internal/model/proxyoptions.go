package model

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// ProxyOptions holds an Ingress's settings for proxying requests and responses, and for the format of redirects.
type ProxyOptions struct {
	// BufferRequest makes the proxy read the whole request body before it contacts a backend. BufferMemory is how many
	// bytes of the body are kept in memory.
	BufferRequest    bool
	BufferMemory     int64
	DisableKeepAlive bool // use a new backend connection for each request

	// Location rewrites the Location and Refresh headers of a backend's response. CookieDomain and CookiePath rewrite its
	// cookies. Each may be nil.
	Location, CookieDomain, CookiePath *Replacement

	RelativeRedirects bool // redirects to a path omit the scheme and host
	PortInRedirects   bool // the HTTPS redirect includes the port even if it is the default
	TrimSlash         bool // the HTTPS redirect drops a trailing slash
}

// Replacement rewrites a value that starts with From, or a whole value that matches Pattern.
type Replacement struct {
	From    Template
	Pattern *regexp.Regexp // used instead of From; To can refer to its capture groups
	To      Template
}

func (r *Replacement) String() string {
	if r.Pattern != nil {
		return fmt.Sprintf("~%s->%s", r.Pattern, r.To)
	}
	return fmt.Sprintf("%s->%s", r.From, r.To)
}

// URIAfterRedirect returns the path and query that the client requests after following the HTTPS redirect.
func (p *ProxyOptions) URIAfterRedirect(uri string) string {
	if p.TrimSlash {
		return strings.TrimSuffix(uri, "/")
	}
	return uri
}

// describeReplacements returns a human-readable "name=value" string for each replacement that is set.
func (p *ProxyOptions) describeReplacements() []string {
	var attrs []string
	if p.Location != nil {
		attrs = append(attrs, "proxyRedirect="+p.Location.String())
	}
	if p.CookieDomain != nil {
		attrs = append(attrs, "cookieDomain="+p.CookieDomain.String())
	}
	if p.CookiePath != nil {
		attrs = append(attrs, "cookiePath="+p.CookiePath.String())
	}
	return attrs
}

// RedirectCode returns the HTTP status for HTTPS redirects and "www." redirects. c may be nil.
func (c *ProxyConfig) RedirectCode() int {
	const permanent = 308
	if c == nil {
		return permanent
	}
	return cmp.Or(c.RedirectStatus, permanent)
}
