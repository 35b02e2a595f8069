package table

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Rule matches requests for a host, and describes how they are handled.
type Rule struct {
	Match
	Source       ObjectRef
	Index        int    // position in spec.rules of a Gateway API route
	Host         string // the Name of the Host that contains the rule
	MainHost     string // if Host is a server alias, the host that it stands for
	OriginalPath string // the path as written in Source
	Rank         Rank   // set only for Gateway API routes, and for rules in Host.NamespacePartitions
	IsDefault    bool   // the rule serves requests that match no other rule of its host, and is shown as "default"
	// YieldsToRegex is true if the rule's checks do not apply to requests that a regular expression takes from it. That
	// is so if no user wrote its path, or if it blocks requests only because its backends are missing.
	YieldsToRegex bool
	// WasExact is true if OriginalPath was an exact path until another rule turned the host's paths into regular
	// expressions. The rule then also gets longer paths, but its checks are not meant for them.
	WasExact bool
	// Duplicates are protected rules with the same match, which have lost to this one. Their checks apply too.
	Duplicates []*Rule
	// Passthrough is true if the rule forwards whole TLS connections instead of requests.
	Passthrough bool

	// ResponseBlocksAccess is true if the rule answers requests itself in order to keep them from the backends, as "return
	// 403" for /metrics does. It is also true for a rule without a valid backend, but not for a redirect that minato adds
	// for convenience.
	ResponseBlocksAccess bool
	// FailClosedReason is set if Source asks for protection that minato cannot provide. It explains why all requests get
	// a 503.
	FailClosedReason string
	HeaderDenyRules  []model.HeaderDenyRule // requests that match any of these get a 403

	Policy *model.RoutePolicy // never nil; shared between rules
	// ProxyConfig holds the settings of the rule's class. They come from the class's parameters, or from the ingress-nginx
	// controller that minato replaces. It is nil if there are neither.
	ProxyConfig *model.ProxyConfig
	// Rewrite is the template of the path sent to the backend, and may refer to the groups of Regexp. If it is empty, the
	// path is unchanged. The proxy uses this field; Policy.Rewrite only records what the user configured.
	Rewrite    model.Template
	CookiePath string // Path attribute of the session affinity cookie
	HSTS       string // Strict-Transport-Security header of HTTPS responses; empty to send none

	// ServerBlock holds the nginx server snippet of the rule's host. It is nil if that snippet has no directives to run
	// and no location blocks.
	ServerBlock   *Rule
	SnippetResult *SnippetResult // set only in the copy of a rule that Lookup returns after running snippets

	Backends []Backend       // empty if Policy has a StaticResponse
	Mirrors  []RequestMirror // in addition to Policy.Mirrors
	// ErrorPool serves the error pages for Policy.CustomErrors. If Policy.DefaultBackend is set, it also serves all
	// requests while no endpoint is ready. It may be nil.
	ErrorPool *PoolName
	AuthPool  *PoolName // the server of the ExternalAuth filter; may be nil
}

// Rank expresses how specific a match is. Ranks are compared element by element, and the greater one takes precedence.
type Rank [5]uint16

// String describes what the rule matches and where it sends requests.
func (r *Rule) String() string {
	main := r.MainBackend()
	target := main.String()
	if response := r.Policy.StaticResponse; response != nil {
		target = fmt.Sprintf("answer %d", response.Status)
		if len(response.Location) > 0 {
			target += " to " + redact.URL(response.Location.String())
		}
	}
	return fmt.Sprintf("%s -> %s (%s)", r.describeMatch(), target, main.Source)
}

// Origin says where the user finds the rule, such as "Ingress default/shop, prefix /cart".
func (r *Rule) Origin() string {
	match := r.describeMatch()
	if r.IsDefault && r.SnippetResult == nil {
		match = "default backend" // "default" alone would read like a namespace
	}
	return fmt.Sprintf("%s, %s", r.MainBackend().Source, match)
}

// describeMatch says which requests the rule matches, such as "prefix /cart".
func (r *Rule) describeMatch() string {
	match := r.Type.String() + " " + cmp.Or(r.Path, "/")
	switch {
	case r.SnippetResult != nil && r.SnippetResult.BaseRule == nil:
		match = r.SnippetResult.AnsweredBy
	case r.IsDefault:
		match = "default"
	case r.Passthrough:
		match = "passthrough"
	}
	for _, c := range r.Conditions {
		match += " with " + c.Redacted()
	}
	return match
}

// Variable returns the value of an nginx variable that depends on the rule, such as $namespace or $service_name. If r
// is nil, the values are empty.
func (r *Rule) Variable(name string) (value string, ok bool) {
	if r == nil {
		r = &emptyRule
	}

	switch name {
	case "namespace":
		return r.Source.Namespace, true
	case "ingress_name":
		return r.Source.Name, true
	case "server_name":
		return r.serverName(), r != &emptyRule
	case "location_path":
		return r.OriginalPath, true
	case "service_name":
		return r.FirstPool().Service.Name, true
	case "service_port":
		if pool := r.FirstPool(); !pool.IsZero() {
			value = pool.ServicePort()
		}
		return value, true
	case "proxy_host", "proxy_upstream_name":
		return r.FirstPool().UpstreamName(), true
	}
	return "", false
}

var emptyRule Rule

// serverName returns the value of $server_name, which is "_" for a rule without a host.
func (r *Rule) serverName() string { return cmp.Or(r.MainHost, r.Host, "_") }

// CaptureGroups returns the submatches of the rule's regular expression in path, starting with the whole match. It
// returns nil for rules of other path types. If snippets have run, it returns the groups that were captured last.
func (r *Rule) CaptureGroups(path Path) []string {
	if r.SnippetResult != nil {
		return r.SnippetResult.groups
	}
	if r.Regexp == nil {
		return nil
	}
	return r.Regexp.FindStringSubmatch(path.Normalized)
}

// RewritePath returns the path to send to the backend. It returns ErrAmbiguousPath if captured parts of the request
// would cause path traversal.
func (r *Rule) RewritePath(path Path) (Path, error) {
	// Snippets may already have determined the path, through a proxy_pass or a rewrite.
	if r.SnippetResult != nil && r.SnippetResult.proxyPassPath.Escaped != "" {
		return r.SnippetResult.proxyPassPath, nil
	}
	if r.SnippetResult != nil && r.SnippetResult.PathRewritten {
		path = r.SnippetResult.Path
	}
	if len(r.Rewrite) == 0 {
		return path, nil
	}

	groups := r.CaptureGroups(path)
	if groups == nil && r.Regexp != nil { // a snippet has changed the path, or the caller passed another one
		return Path{}, ErrAmbiguousPath
	}

	var expander model.Expander
	rewritten := expander.Expand(r.Rewrite, func(group string) string { return captureGroup(groups, group) })
	// With "/img(.*)" and the target "/static/$1", the request "/img../admin" must not leave "/static".
	isTraversal := hasDotSegment("/"+rewritten) && !hasDotSegment("/"+r.Rewrite.String())
	if isTraversal || expander.LimitExceeded() {
		return Path{}, ErrAmbiguousPath
	}
	return parseRewrittenPath(rewritten)
}

// captureGroup returns the group whose number is given as a digit from "1" to "9", or "" if there is no such group.
func captureGroup(groups []string, number string) string {
	if n := int(number[0] - '0'); n < len(groups) {
		return groups[n]
	}
	return ""
}

// RedirectURL returns the URL, without a query, to which a redirect filter of the rule sends a request.
func (r *Rule) RedirectURL(redirect *model.Redirect, scheme, host, port string, path Path) string {
	scheme = cmp.Or(redirect.Scheme, scheme)
	host = cmp.Or(redirect.Host, host)
	if redirect.Port != 0 {
		port = strconv.Itoa(int(redirect.Port))
	} else if redirect.Scheme != "" {
		port = DefaultPort(scheme)
	}

	if port != DefaultPort(scheme) {
		host += ":" + port
	}
	if redirect.Path != nil {
		path.Escaped = r.ApplyPathChange(path, redirect.Path)
	}
	return scheme + "://" + host + path.Escaped
}

// DefaultPort returns the port that is implied by a URL scheme.
func DefaultPort(scheme string) string {
	if scheme == "https" {
		return "443"
	}
	return "80"
}

// ApplyPathChange applies a rewrite or redirect path modifier to a request path that matched the rule. It returns the
// escaped result.
func (r *Rule) ApplyPathChange(path Path, change *model.PathModifier) string {
	changed := EscapePath(change.Value)
	if change.ReplacePrefixOnly {
		// Remove the prefix by counting its segments, because the client may have escaped them in any way.
		rest := trimSegments(path.Escaped, strings.Count(r.Path, "/"))
		changed = strings.TrimSuffix(changed, "/") + rest
	}
	return "/" + strings.TrimLeft(changed, "/") // a backend could take "//a" for a host name; see ParsePath
}
