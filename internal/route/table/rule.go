package table

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Rule matches requests of a host, and says what happens to them.
type Rule struct {
	Match
	Source       ObjectRef
	Index        int    // in spec.rules of a route
	Host         string // the Name of its host
	MainHost     string // the host of which Host is an alias; empty if it is none
	OriginalPath string // the path as Source has it
	Rank         Rank   // only for routes, and for the Parts of a host
	Default      bool   // it is for the requests that match no other rule of its host, and is shown so
	// Passthrough says that the rule is for whole TLS connections, and not for requests.
	Passthrough bool

	// ResponseBlocksAccess says that the proxy's own answer is meant to keep requests from the backends, as "return 403"
	// for /metrics is, or a rule without a valid backend. A redirect that a compiler adds for convenience protects
	// nothing.
	ResponseBlocksAccess bool
	// FailClosedReason says why all requests get error 503: Source asks for protection that minato cannot give. It is
	// empty for a rule that is open.
	FailClosedReason string
	HeaderBlocks     []model.HeaderDenyRule // requests that match any of them get error 403

	Policy *model.RoutePolicy // never nil; rules share it
	// Controller has the settings of the class of Source, if that was taken over or has parameters; nil otherwise.
	Controller *model.ProxyConfig
	// Rewrite is the path for the backend, with the groups of Regexp; empty: as requested. Policy.Rewrite only says what
	// Source has asked for.
	Rewrite    model.Template
	CookiePath string // of the cookie for Policy.Affinity
	HSTS       string // the header Strict-Transport-Security of responses over HTTPS; empty: none

	// ServerBlock stands for the server block around the rule, if its Policy.Snippet has steps or locations; nil
	// otherwise.
	ServerBlock   *Rule
	SnippetResult *SnippetResult // only in the copy of a rule that Lookup returns after snippets have run

	Backends []Backend // empty if Policy has an Answer
	Mirrors  []Mirror  // beside those of Policy
	// ErrorPool answers the statuses in Policy.Errors. With Policy.DefaultBackend, it also answers all requests while
	// no endpoint is ready. It is nil if the rule has no such pool.
	ErrorPool *PoolName
	AuthPool  *PoolName // the server of the filter ExternalAuth; nil: there is none
}

// Rank says how specific a match is. Its numbers are compared in turn, and the greater one comes first.
type Rank [5]uint16

// String returns what the rule matches, and where it leads.
func (r *Rule) String() string {
	match := r.Type.String() + " " + cmp.Or(r.Path, "/")
	switch {
	case r.SnippetResult != nil && r.SnippetResult.BaseRule == nil:
		match = r.SnippetResult.AnsweredBy
	case r.Default:
		match = "default"
	case r.Passthrough:
		match = "passthrough"
	}

	for _, c := range r.Conditions {
		match += " with " + c.Redacted()
	}

	main := r.MainBackend()
	target := main.String()
	if response := r.Policy.StaticResponse; response != nil {
		target = fmt.Sprintf("answer %d", response.Status)
		if len(response.Location) > 0 {
			target += " to " + redact.URL(response.Location.String())
		}
	}
	return fmt.Sprintf("%s -> %s (%s)", match, target, main.Source)
}

// Variable returns the value of a variable that follows from the rule. For nil, these are empty.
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

func (r *Rule) serverName() string { return cmp.Or(r.MainHost, r.Host, "_") }

// CaptureGroups returns what the groups of a regular expression match in a path, the whole match first. It returns nil
// for rules of other types.
func (r *Rule) CaptureGroups(path Path) []string {
	if r.SnippetResult != nil {
		return r.SnippetResult.groups
	}
	if r.Regexp == nil {
		return nil
	}
	return r.Regexp.FindStringSubmatch(path.Normalized)
}

// RewritePath returns the path for the backend. Like every path, it is brought into its normal form, so that parts of a
// request cannot become steps to other folders. It returns ErrAmbiguousPath if that is impossible.
func (r *Rule) RewritePath(path Path) (Path, error) {
	if r.SnippetResult != nil && r.SnippetResult.proxyPassPath.Escaped != "" {
		return r.SnippetResult.proxyPassPath, nil
	}
	if r.SnippetResult != nil && r.SnippetResult.Rewritten {
		path = r.SnippetResult.Path
	}
	if len(r.Rewrite) == 0 {
		return path, nil
	}

	groups := r.CaptureGroups(path)
	if groups == nil && r.Regexp != nil { // only some backends read the path as that of this rule
		return Path{}, ErrAmbiguousPath
	}

	var expander model.Expander
	rewritten := expander.Expand(r.Rewrite, func(group string) string { return captureGroup(groups, group) })
	if expander.LimitExceeded() {
		return Path{}, ErrAmbiguousPath
	}
	return parseRewrittenPath(rewritten)
}

// captureGroup returns the group with a number from 1 to 9; empty if the expression has no such group.
func captureGroup(groups []string, number string) string {
	if n := int(number[0] - '0'); n < len(groups) {
		return groups[n]
	}
	return ""
}

// RedirectURL returns the address, without a query, to which a redirect of the rule sends a request.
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

// DefaultPort returns the port that a URL with this scheme leaves out.
func DefaultPort(scheme string) string {
	if scheme == "https" {
		return "443"
	}
	return "80"
}

// ApplyPathChange returns the escaped path that a change makes of the path of a request for the rule.
func (r *Rule) ApplyPathChange(path Path, change *model.PathModifier) string {
	changed := Escape(change.Value)
	if change.Prefix {
		// The prefix is cut off by its number of elements, because the client may have escaped them in any way.
		rest := path.Escaped
		for range strings.Count(r.Path, "/") {
			rest = strings.TrimLeft(rest, "/")
			rest = rest[strings.IndexByte(rest+"/", '/'):]
		}
		changed = strings.TrimSuffix(changed, "/") + rest
	}
	return "/" + strings.TrimLeft(changed, "/") // see ParsePath
}
