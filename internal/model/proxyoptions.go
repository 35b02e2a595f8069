package model

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// ProxyOptions has the settings of an Ingress for messages that pass the proxy, and for the form of redirects.
type ProxyOptions struct {
	// BufferRequest says that a backend is asked only when the whole body of a request has arrived. BufferMemory is how
	// many of its bytes stay in memory.
	BufferRequest    bool
	BufferMemory     int64
	DisableKeepAlive bool // each request has a connection of its own

	// These change the headers Location and Refresh, and the cookies of a backend. Each may be nil.
	Location, CookieDomain, CookiePath *Replacement

	RelativeRedirects bool // a redirect to a path gets no scheme and host
	PortInRedirects   bool // the redirect to HTTPS names even the usual port
	TrimSlash         bool // the redirect to HTTPS drops a slash at the end of the address
}

// Replacement changes a value that begins with From, or a whole value that Pattern matches.
type Replacement struct {
	From    Template
	Pattern *regexp.Regexp // takes the place of From; its groups are variables of To
	To      Template
}

func (r *Replacement) String() string {
	if r.Pattern != nil {
		return fmt.Sprintf("~%s->%s", r.Pattern, r.To)
	}
	return fmt.Sprintf("%s->%s", r.From, r.To)
}

// URIAfterRedirect returns the path and the query for which a client asks after the redirect to HTTPS.
func (p *ProxyOptions) URIAfterRedirect(uri string) string {
	if p.TrimSlash {
		return strings.TrimSuffix(uri, "/")
	}
	return uri
}

// describeReplacements lists the replacements, for people.
func (p *ProxyOptions) describeReplacements() (all []string) {
	for i, r := range [...]*Replacement{p.Location, p.CookieDomain, p.CookiePath} {
		if r != nil {
			all = append(all, [...]string{"proxyRedirect=", "cookieDomain=", "cookiePath="}[i]+r.String())
		}
	}
	return all
}

// RedirectCode returns the status of the redirects to HTTPS and for "www.". It may be called on nil.
func (c *ProxyConfig) RedirectCode() int {
	const permanent = 308
	if c == nil {
		return permanent
	}
	return cmp.Or(c.RedirectStatus, permanent)
}
