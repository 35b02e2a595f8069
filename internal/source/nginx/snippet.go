package nginx

import (
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

// snippetNames are the annotations and keys whose snippets may define variables.
var snippetNames = []string{"server-snippet", "configuration-snippet", "location-snippet", "auth-snippet"}

// reservedVariablePattern matches the variables with which ingress-nginx decides about a request. Setting them would change nothing.
var reservedVariablePattern = regexp.MustCompile(
	`^((force_(no_)?)?ssl_redirect|proxy_alternative_upstream_name|limit_rate|auth_path)$`)

// namedGroupPattern matches the name of a group in a regular expression.
var namedGroupPattern = regexp.MustCompile(`\(\?P?<([A-Za-z_]\w*)>`)

// collectSnippetVariables finds the variables that snippets define, because other annotations use them too.
func (r *reader) collectSnippetVariables() {
	r.snippetVariables = map[string]string{}
	if r.class != nil {
		maps.Copy(r.snippetVariables, r.class.snippets.variables)
	}
	for _, name := range snippetNames {
		if text := r.annotations[AnnotationPrefix+name]; text != "" {
			all, _ := nginxconf.Parse(text) // compile reports the error
			r.defineVariables(all)
		}
	}
}

func (r *reader) defineVariables(all []nginxconf.Directive) {
	define := func(name, meaning string) {
		if _, has := r.snippetVariables[name]; !has && !isKnownVariable(name) && !reservedVariablePattern.MatchString(name) {
			r.snippetVariables[name] = meaning
		}
	}

	for _, d := range all {
		switch {
		case setsAuthVariable(d):
			r.snippetVariables[variableName(d.Args[0])] = variableName(d.Args[1])
		case d.Name == "set" && len(d.Args) == 2:
			define(variableName(d.Args[0]), model.SetVariablePrefix+variableName(d.Args[0]))
		default:
			for _, m := range namedGroupPattern.FindAllStringSubmatch(strings.Join(d.Args, " "), -1) {
				define(strings.ToLower(m[1]), model.SetVariablePrefix+strings.ToLower(m[1]))
			}
		}
		r.defineVariables(d.Block)
	}
}

// setsAuthVariable reports whether a directive names a header or a cookie in the answer of the server of auth-url.
func setsAuthVariable(d nginxconf.Directive) bool {
	if d.Name != "auth_request_set" || len(d.Args) != 2 || variableName(d.Args[0]) == "" ||
		isKnownVariable(variableName(d.Args[0])) {
		return false
	}
	from := variableName(d.Args[1])
	return strings.HasPrefix(from, "upstream_http_") || strings.HasPrefix(from, "upstream_cookie_")
}

// readSnippets reads the snippets of an Ingress. It comes after the annotations that they override.
func (r *reader) readSnippets() {
	server := r.compileSnippet("server-snippet", contextServer)
	if server.Snippet != nil && server.FailClosedReason != "" {
		r.failClosed("server-snippet", "%s", server.FailClosedReason)
		r.FailClosedHosts = true
	} else {
		r.ServerSnippet = server.Snippet
	}

	if r.class == nil { // nginx would not inherit these
		r.setRequestHeaders(slices.DeleteFunc(server.proxyHeaders, func(h model.Header) bool {
			return !proxyOwnedHeaders.MatchString(h.Name)
		}))
	}

	own := r.compileSnippet("configuration-snippet", contextPath)
	if own.Snippet != nil && own.FailClosedReason != "" {
		r.failClosed("configuration-snippet", "%s", own.FailClosedReason)
	}

	if r.class != nil && own.Snippet != nil && slices.ContainsFunc(own.Locations, func(l model.SnippetLocation) bool {
		return len(l.Steps) == 0
	}) {
		r.reportProblem("configuration-snippet", "unlike minato, ingress-nginx answers a location in it with error 503")
	}

	r.applySnippetSettings(own)
	all := own.Snippet
	if r.class != nil {
		r.applySnippetSettings(r.class.snippets.location)
		all = all.Merge(r.class.snippets.location.Snippet)
	}
	if len(r.authSteps) > 0 && r.Policy.Access != nil && r.Policy.Access.External != nil {
		all = (&model.Snippet{AuthSteps: r.authSteps}).Merge(all)
	}
	if all == nil {
		return
	}

	s := *all
	r.addAddressRules(s.AddressRules, own.satisfy)
	r.Policy.ResponseHeaders = append(r.Policy.ResponseHeaders, s.Headers...)
	if len(s.Steps) > 0 && s.Steps[0].Return != nil && len(s.Locations) == 0 {
		r.Policy.StaticResponse = s.Steps[0].Return
		s.Steps = nil
		s.ProxyPasses = nil
	}

	s.Headers = nil
	s.FailClosedReason = ""
	if s.String() != "" || s.DefaultType != "" || s.SkipAccessLog {
		r.Policy.Snippet = &s
	}
}

// applySnippetSettings sets the fields of the policy for which a snippet has directives.
func (r *reader) applySnippetSettings(c compiledSnippet) {
	p := &r.Policy
	r.setRequestHeaders(c.proxyHeaders)
	if p.Upstream.Protocol.UsesHTTP2() {
		r.setRequestHeaders(c.grpcHeaders)
	}

	p.Upstream.ConnectTimeout = cmp.Or(c.connectTimeout, p.Upstream.ConnectTimeout)
	p.Upstream.ReadTimeout = cmp.Or(c.readTimeout, p.Upstream.ReadTimeout)
	p.Upstream.SendTimeout = cmp.Or(c.sendTimeout, p.Upstream.SendTimeout)
	p.SkipAccessLog = p.SkipAccessLog ||
		(c.Snippet != nil && c.SkipAccessLog)
	if len(c.errorRedirects) > 0 {
		all := maps.Clone(c.errorRedirects)
		maps.Copy(all, p.ErrorRedirects) // the first one counts
		p.ErrorRedirects = all
	}

	if c.requestBuffering != "" {
		p.ProxyOptions.BufferRequest = c.requestBuffering == "on"
	}
	if c.maxBody != nil {
		p.MaxBody = *c.maxBody
	}
}

func (r *reader) setRequestHeaders(all []model.Header) {
	for _, h := range all {
		if h.Name == "Host" {
			r.Policy.Host = h.Value
		} else {
			r.Policy.RequestHeaders = append(r.Policy.RequestHeaders, h)
		}
	}
}

// addAddressRules puts the rules of a snippet behind the lists of the annotations, or else behind those of the ConfigMap.
func (r *reader) addAddressRules(rules []model.AddressRule, satisfy string) {
	var a model.AccessControl
	if r.Policy.Access != nil {
		a = *r.Policy.Access
	}

	a.SatisfyAny = cmp.Or(satisfy, strings.Trim(r.getRaw("satisfy"), " \t\r")) == "any"
	if r.Policy.Access != nil {
		r.Policy.Access = &a
	}

	if g := r.class; g != nil && len(rules) > 0 {
		if len(g.Allow)+len(g.FailClosed.Allow) > 0 || (len(a.Deny) == 0 && len(g.FailClosed.Deny) > 0) {
			return // Inherit adds a list after which no rule counts, or closes the Ingress
		}
		if len(a.Deny) == 0 {
			a.Deny = g.Deny
		}
	}

	if with := a.WithAddressRules(rules); with != &a {
		r.Policy.Access = with
	}
}

// readAuthSnippet reads the headers of requests to the server of auth-url, and the steps that answer in its place.
func (r *reader) readAuthSnippet() []model.Header {
	c := r.compileSnippet("auth-snippet", contextAuth)
	switch {
	case c.Snippet == nil:
	case c.FailClosedReason != "":
		r.failClosed("auth-snippet", "%s", c.FailClosedReason)
	case r.namespace == "" && c.DependsOnRequest(): // that of the ConfigMap
		r.failClosed("auth-snippet", "minato supports only proxy_set_header here")
	case c.DependsOnRequest() && r.checkSnippetsAllowed() != nil:
		r.failClosed("auth-snippet", "%v", r.checkSnippetsAllowed())
	default:
		r.authSteps = c.Steps
	}
	return c.proxyHeaders
}

// classSnippets is what the Ingresses of a class need of the snippets in its ConfigMap.
type classSnippets struct {
	location  compiledSnippet
	upstreams []string          // their names
	variables map[string]string // see reader.snippetVariables
}

// readSnippets reads the snippets of the ConfigMap.
func (g *GlobalConfig) readSnippets(keys *reader) {
	keys.collectSnippetVariables()
	compile := func(key string, at blockContext) compiledSnippet {
		c := keys.compileSnippet(key, at)
		if c.Snippet != nil && c.FailClosedReason != "" {
			g.FailClosed.All = append(g.FailClosed.All, key+" ("+c.FailClosedReason+")")
			return compiledSnippet{}
		}
		if c.hasAddressRules {
			g.FailClosed.All = append(g.FailClosed.All, g.FailClosed.Lists...)
		}
		return c
	}

	top := compile("http-snippet", contextHTTP)
	g.Snippets = model.ControllerSnippets{
		HTTP:   top.Snippet,
		Maps:   top.variableMaps,
		Server: compile("server-snippet", contextServer).Snippet,
	}

	g.snippets = classSnippets{
		location:  compile("location-snippet", contextPath),
		variables: keys.snippetVariables,
		upstreams: top.upstreams,
	}
	if s := g.Snippets.Server; s != nil {
		for i := range s.Locations {
			s.Locations[i].AfterIngressPaths = true
		}
	}
}

// IsHarmlessSnippet reports whether a snippet of any controller that uses nginx keeps nobody out.
func IsHarmlessSnippet(snippet string) bool {
	all, err := nginxconf.Parse(snippet)
	return err == nil && areHarmless(all)
}

func areHarmless(all []nginxconf.Directive) bool {
	return !slices.ContainsFunc(all, func(d nginxconf.Directive) bool {
		switch d.Name {
		case "location", "if":
			return len(d.Block) == 0 || !areHarmless(d.Block)
		case "proxy_set_header":
			return len(d.Args) != 2 || !proxyOwnedHeaders.MatchString(http.CanonicalHeaderKey(d.Args[0]))
		case "add_header", "more_set_headers", "more_clear_headers", "expires", "default_type", "map", "geo":
			return false
		}
		return !isUnneeded(d) && !isIgnorable(d)
	})
}
