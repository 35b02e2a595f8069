package model

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// Proxying has the settings of an Ingress for messages that pass the proxy, and for the form of redirects.
type Proxying struct {
	// Buffer says that a backend is asked only when the whole body of a request has arrived. BufferMemory is how many of
	// its bytes stay in memory.
	Buffer       bool
	BufferMemory int64
	CloseBackend bool // each request has a connection of its own

	// These change the headers Location and Refresh, and the cookies of a backend. Each may be nil.
	Location, CookieDomain, CookiePath *Replacement

	RelativeRedirects bool // a redirect to a path gets no scheme and host
	PortInRedirects   bool // the redirect to HTTPS names even the usual port
	TrimSlash         bool // the redirect to HTTPS drops a slash at the end of the address
}

// Replacement changes a value that begins with From, or a whole value that Pattern matches.
type Replacement struct {
	From    Text
	Pattern *regexp.Regexp // takes the place of From; its groups are variables of To
	To      Text
}

func (r *Replacement) String() string {
	if r.Pattern != nil {
		return fmt.Sprintf("~%s->%s", r.Pattern, r.To)
	}
	return fmt.Sprintf("%s->%s", r.From, r.To)
}

// AfterRedirect returns the path and the query for which a client asks after the redirect to HTTPS.
func (p *Proxying) AfterRedirect(uri string) string {
	if p.TrimSlash {
		return strings.TrimSuffix(uri, "/")
	}
	return uri
}

// attributes lists the replacements, for people.
func (p *Proxying) attributes() (all []string) {
	for i, r := range [...]*Replacement{p.Location, p.CookieDomain, p.CookiePath} {
		if r != nil {
			all = append(all, [...]string{"proxyRedirect=", "cookieDomain=", "cookiePath="}[i]+r.String())
		}
	}
	return all
}

// RedirectCode returns the status of the redirects to HTTPS and for "www.". It may be called on nil.
func (c *Controller) RedirectCode() int {
	const permanent = 308
	if c == nil {
		return permanent
	}
	return cmp.Or(c.RedirectStatus, permanent)
}
