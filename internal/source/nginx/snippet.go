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

// steering matches the variables with which ingress-nginx decides about a request. Setting them would change nothing.
var steering = regexp.MustCompile(
	`^((force_(no_)?)?ssl_redirect|proxy_alternative_upstream_name|limit_rate|auth_path)$`)

// groupName matches the name of a group in a regular expression.
var groupName = regexp.MustCompile(`\(\?P?<([A-Za-z_]\w*)>`)

// readAuthVariables finds the variables that snippets define, because other annotations use them too.
func (r *reader) readAuthVariables() {
	r.authVariables = map[string]string{}
	if r.class != nil {
		maps.Copy(r.authVariables, r.class.snippets.variables)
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
		if _, has := r.authVariables[name]; !has && !knownVariable(name) && !steering.MatchString(name) {
			r.authVariables[name] = meaning
		}
	}

	for _, d := range all {
		switch {
		case setsAuthVariable(d):
			r.authVariables[variableName(d.Args[0])] = variableName(d.Args[1])
		case d.Name == "set" && len(d.Args) == 2:
			define(variableName(d.Args[0]), model.SetVariablePrefix+variableName(d.Args[0]))
		default:
			for _, m := range groupName.FindAllStringSubmatch(strings.Join(d.Args, " "), -1) {
				define(strings.ToLower(m[1]), model.SetVariablePrefix+strings.ToLower(m[1]))
			}
		}
		r.defineVariables(d.Block)
	}
}

// setsAuthVariable reports whether a directive names a header or a cookie in the answer of the server of auth-url.
func setsAuthVariable(d nginxconf.Directive) bool {
	if d.Name != "auth_request_set" || len(d.Args) != 2 || variableName(d.Args[0]) == "" ||
		knownVariable(variableName(d.Args[0])) {
		return false
	}
	from := variableName(d.Args[1])
	return strings.HasPrefix(from, "upstream_http_") || strings.HasPrefix(from, "upstream_cookie_")
}

// snippets reads the snippets of an Ingress. It comes after the annotations that they override.
func (r *reader) snippets() {
	server := r.compile("server-snippet", inServer)
	if server.Snippet != nil && server.FailClosedReason != "" {
		r.close("server-snippet", "%s", server.FailClosedReason)
		r.FailClosedHosts = true
	} else {
		r.ServerSnippet = server.Snippet
	}

	if r.class == nil { // nginx would not inherit these
		r.setRequestHeaders(slices.DeleteFunc(server.proxyHeaders, func(h model.Header) bool {
			return !ownHeaders.MatchString(h.Name)
		}))
	}

	own := r.compile("configuration-snippet", inRule)
	if own.Snippet != nil && own.FailClosedReason != "" {
		r.close("configuration-snippet", "%s", own.FailClosedReason)
	}

	if r.class != nil && own.Snippet != nil && slices.ContainsFunc(own.Locations, func(l model.SnippetLocation) bool {
		return len(l.Steps) == 0
	}) {
		r.problem("configuration-snippet", "unlike minato, ingress-nginx answers a location in it with error 503")
	}

	r.applyToPaths(own)
	all := own.Snippet
	if r.class != nil {
		r.applyToPaths(r.class.snippets.location)
		all = all.Merge(r.class.snippets.location.Snippet)
	}
	if len(r.authSteps) > 0 && r.Policy.Access != nil && r.Policy.Access.External != nil {
		all = (&model.Snippet{AuthSteps: r.authSteps}).Merge(all)
	}
	if all == nil {
		return
	}

	s := *all
	r.addAddresses(s.AddressRules, own.satisfy)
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

// applyToPaths sets the fields of the policy for which a snippet has directives.
func (r *reader) applyToPaths(c compiled) {
	p := &r.Policy
	r.setRequestHeaders(c.proxyHeaders)
	if p.Upstream.Protocol.UsesHTTP2() {
		r.setRequestHeaders(c.grpcHeaders)
	}

	p.Upstream.ConnectTimeout = cmp.Or(c.connect, p.Upstream.ConnectTimeout)
	p.Upstream.ReadTimeout = cmp.Or(c.read, p.Upstream.ReadTimeout)
	p.Upstream.SendTimeout = cmp.Or(c.send, p.Upstream.SendTimeout)
	p.SkipAccessLog = p.SkipAccessLog ||
		(c.Snippet != nil && c.SkipAccessLog)
	if len(c.errorRedirects) > 0 {
		all := maps.Clone(c.errorRedirects)
		maps.Copy(all, p.ErrorRedirects) // the first one counts
		p.ErrorRedirects = all
	}

	if c.buffering != "" {
		p.ProxyOptions.BufferRequest = c.buffering == "on"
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

// addAddresses puts the rules of a snippet behind the lists of the annotations, or else behind those of the ConfigMap.
func (r *reader) addAddresses(rules []model.AddressRule, satisfy string) {
	var a model.AccessControl
	if r.Policy.Access != nil {
		a = *r.Policy.Access
	}

	a.SatisfyAny = cmp.Or(satisfy, strings.Trim(r.written("satisfy"), " \t\r")) == "any"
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

// authSnippet reads the headers of requests to the server of auth-url, and the steps that answer in its place.
func (r *reader) authSnippet() []model.Header {
	c := r.compile("auth-snippet", inAuth)
	switch {
	case c.Snippet == nil:
	case c.FailClosedReason != "":
		r.close("auth-snippet", "%s", c.FailClosedReason)
	case r.namespace == "" && c.DependsOnRequest(): // that of the ConfigMap
		r.close("auth-snippet", "minato supports only proxy_set_header here")
	case c.DependsOnRequest() && r.mayOpen() != nil:
		r.close("auth-snippet", "%v", r.mayOpen())
	default:
		r.authSteps = c.Steps
	}
	return c.proxyHeaders
}

// classSnippets is what the Ingresses of a class need of the snippets in its ConfigMap.
type classSnippets struct {
	location  compiled
	upstreams []string          // their names
	variables map[string]string // see reader.authVariables
}

// readSnippets reads the snippets of the ConfigMap.
func (g *GlobalConfig) readSnippets(keys *reader) {
	keys.readAuthVariables()
	compile := func(key string, at place) compiled {
		c := keys.compile(key, at)
		if c.Snippet != nil && c.FailClosedReason != "" {
			g.FailClosed.All = append(g.FailClosed.All, key+" ("+c.FailClosedReason+")")
			return compiled{}
		}
		if c.listsAddresses {
			g.FailClosed.All = append(g.FailClosed.All, g.FailClosed.Lists...)
		}
		return c
	}

	top := compile("http-snippet", inHTTP)
	g.Snippets = model.ControllerSnippets{
		HTTP:   top.Snippet,
		Maps:   top.maps,
		Server: compile("server-snippet", inServer).Snippet,
	}

	g.snippets = classSnippets{
		location:  compile("location-snippet", inRule),
		variables: keys.authVariables,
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
	return err == nil && harmless(all)
}

func harmless(all []nginxconf.Directive) bool {
	return !slices.ContainsFunc(all, func(d nginxconf.Directive) bool {
		switch d.Name {
		case "location", "if":
			return len(d.Block) == 0 || !harmless(d.Block)
		case "proxy_set_header":
			return len(d.Args) != 2 || !ownHeaders.MatchString(http.CanonicalHeaderKey(d.Args[0]))
		case "add_header", "more_set_headers", "more_clear_headers", "expires", "default_type", "map", "geo":
			return false
		}
		return !tunes(d) && !lacking(d)
	})
}
