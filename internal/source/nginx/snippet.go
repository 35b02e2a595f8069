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

// snippetKeys lists the annotations and ConfigMap keys whose snippets may define variables.
var snippetKeys = []string{"server-snippet", "configuration-snippet", "location-snippet", "auth-snippet"}

// reservedVariablePattern matches the variables that control how ingress-nginx handles a request. Setting them would
// have no effect in minato, so snippets may not define them.
var reservedVariablePattern = regexp.MustCompile(
	`^((force_(no_)?)?ssl_redirect|proxy_alternative_upstream_name|limit_rate|auth_path)$`)

// namedGroupPattern captures the name of a named group in a regular expression.
var namedGroupPattern = regexp.MustCompile(`\(\?P?<([A-Za-z_]\w*)>`)

// collectSnippetVariables fills r.snippetVariables. It must run first, because other annotations may use the variables
// that snippets define.
func (r *reader) collectSnippetVariables() {
	r.snippetVariables = map[string]string{}
	if r.takenOverClass != nil {
		maps.Copy(r.snippetVariables, r.takenOverClass.snippets.variables)
	}

	for _, name := range snippetKeys {
		if text := r.annotations[AnnotationPrefix+name]; text != "" {
			directives, _ := nginxconf.Parse(text) // compileSnippet reports the error
			r.defineVariables(directives)
		}
	}
}

// defineVariables records the variables that auth_request_set, set and named regex groups define, at any depth.
func (r *reader) defineVariables(directives []nginxconf.Directive) {
	define := func(name string) {
		_, exists := r.snippetVariables[name]
		if !exists && !isKnownVariable(name) && !reservedVariablePattern.MatchString(name) {
			r.snippetVariables[name] = model.SetVariablePrefix + name
		}
	}

	for _, d := range directives {
		switch {
		// After "auth_request_set $user $upstream_http_x_user", $user is an alias for that header of the auth response.
		case setsAuthVariable(d):
			r.snippetVariables[variableName(d.Args[0])] = variableName(d.Args[1])
		case d.Name == "set" && len(d.Args) == 2:
			define(variableName(d.Args[0]))
		default:
			args := strings.Join(d.Args, " ")
			for _, match := range namedGroupPattern.FindAllStringSubmatch(args, -1) {
				define(strings.ToLower(match[1]))
			}
		}
		r.defineVariables(d.Block)
	}
}

// setsAuthVariable reports whether a directive is an auth_request_set that stores a header or cookie from the auth
// server's response in a new variable.
func setsAuthVariable(d nginxconf.Directive) bool {
	if d.Name != "auth_request_set" || len(d.Args) != 2 {
		return false
	}

	name := variableName(d.Args[0])
	if name == "" || isKnownVariable(name) {
		return false
	}
	return model.IsAuthResponseVariable(variableName(d.Args[1]))
}

// readSnippets reads the snippets of an Ingress and merges them with the location-snippet of the class. It must run
// after the annotations that snippets can override.
func (r *reader) readSnippets() {
	r.readServerSnippet()

	configuration := r.readConfigurationSnippet()
	r.applySnippetSettings(configuration)
	merged := configuration.Snippet
	if r.takenOverClass != nil {
		r.applySnippetSettings(r.takenOverClass.snippets.locationSnippet)
		merged = merged.Merge(r.takenOverClass.snippets.locationSnippet.Snippet)
	}
	if len(r.authSteps) > 0 && r.Policy.Access != nil && r.Policy.Access.External != nil {
		authSnippet := &model.Snippet{AuthSteps: r.authSteps}
		merged = authSnippet.Merge(merged)
	}
	if merged == nil {
		return
	}

	// Move the allow and deny rules and the response headers into the route policy.
	snippet := *merged
	r.addAddressRules(snippet.AddressRules, configuration.satisfyMode)
	r.Policy.ResponseHeaders = append(r.Policy.ResponseHeaders, snippet.Headers...)
	snippet.Headers = nil

	// A snippet that starts with "return" and has no locations gives every request the same response.
	alwaysReturns := len(snippet.Steps) > 0 && snippet.Steps[0].Return != nil && len(snippet.Locations) == 0
	if alwaysReturns {
		r.Policy.StaticResponse = snippet.Steps[0].Return
		snippet.Steps = nil
		snippet.ProxyPasses = nil
	}

	// Keep the snippet only if it still does something. String covers every setting except DefaultType and SkipAccessLog.
	// FailClosedReason is not needed, because readConfigurationSnippet has already made the Ingress fail closed.
	snippet.FailClosedReason = ""
	if snippet.String() != "" || snippet.DefaultType != "" || snippet.SkipAccessLog {
		r.Policy.Snippet = &snippet
	}
}

// readServerSnippet reads server-snippet. If it cannot be compiled, all paths of the hosts fail closed.
func (r *reader) readServerSnippet() {
	server := r.compileSnippet("server-snippet", contextServer)
	if server.Snippet != nil && server.FailClosedReason != "" {
		r.failClosed("server-snippet", "%s", server.FailClosedReason)
		r.FailsWholeHostClosed = true
	} else {
		r.ServerSnippet = server.Snippet
	}

	// Unlike ingress-nginx, minato's own classes apply headers such as Host and X-Forwarded-For from the server-snippet to
	// the paths of the Ingress.
	if r.takenOverClass == nil {
		headers := slices.DeleteFunc(server.proxyHeaders, func(header model.Header) bool {
			return !proxyOwnedHeaders.MatchString(header.Name)
		})
		r.setRequestHeaders(headers)
	}
}

// readConfigurationSnippet compiles configuration-snippet. If that fails, the Ingress fails closed.
func (r *reader) readConfigurationSnippet() compiledSnippet {
	compiled := r.compileSnippet("configuration-snippet", contextIngressPath)
	if compiled.Snippet == nil {
		return compiled
	}

	if compiled.FailClosedReason != "" {
		r.failClosed("configuration-snippet", "%s", compiled.FailClosedReason)
	}

	hasNoSteps := func(location model.SnippetLocation) bool { return len(location.Steps) == 0 }
	if r.takenOverClass != nil && slices.ContainsFunc(compiled.Locations, hasNoSteps) {
		r.reportProblem("configuration-snippet", "unlike minato, ingress-nginx answers a location in it with error 503")
	}
	return compiled
}

// applySnippetSettings copies the headers, timeouts and other settings of a snippet into the route policy.
func (r *reader) applySnippetSettings(compiled compiledSnippet) {
	policy := &r.Policy

	r.setRequestHeaders(compiled.proxyHeaders)
	if policy.Upstream.Protocol.UsesHTTP2() {
		r.setRequestHeaders(compiled.grpcHeaders)
	}

	policy.Upstream.ConnectTimeout = cmp.Or(compiled.connectTimeout, policy.Upstream.ConnectTimeout)
	policy.Upstream.ReadTimeout = cmp.Or(compiled.readTimeout, policy.Upstream.ReadTimeout)
	policy.Upstream.SendTimeout = cmp.Or(compiled.sendTimeout, policy.Upstream.SendTimeout)

	if len(compiled.errorRedirects) > 0 {
		redirects := maps.Clone(compiled.errorRedirects)
		maps.Copy(redirects, policy.ErrorRedirects) // an earlier redirect for the same status wins
		policy.ErrorRedirects = redirects
	}

	if compiled.Snippet != nil && compiled.SkipAccessLog {
		policy.SkipAccessLog = true
	}
	if compiled.requestBuffering != "" {
		policy.ProxyOptions.BufferRequest = compiled.requestBuffering == "on"
	}
	if compiled.maxBodyBytes != nil {
		policy.MaxBody = *compiled.maxBodyBytes
	}
}

func (r *reader) setRequestHeaders(headers []model.Header) {
	for _, header := range headers {
		if header.Name == "Host" {
			r.Policy.Host = header.Value
		} else {
			r.Policy.RequestHeaders = append(r.Policy.RequestHeaders, header)
		}
	}
}

// addAddressRules applies the allow, deny and satisfy directives of a snippet. The directives are checked after the
// source ranges, which come from the annotations or else from the ConfigMap.
func (r *reader) addAddressRules(rules []model.AddressRule, satisfy string) {
	var access model.AccessControl
	if r.Policy.Access != nil {
		access = *r.Policy.Access
		r.Policy.Access = &access
	}
	annotatedSatisfy := strings.Trim(r.getRaw("satisfy"), " \t\r")
	access.SatisfyAny = cmp.Or(satisfy, annotatedSatisfy) == "any"

	if class := r.takenOverClass; class != nil && len(rules) > 0 {
		// In nginx, an allowlist already allows or denies every address, so the rules are never reached. If the Ingress
		// inherits an invalid list from the class, it fails closed, so the rules do not matter either.
		hasAllowlist := len(access.Allow)+len(class.Allow)+len(class.FailClosed.Allow) > 0
		inheritsInvalidDenylist := len(access.Deny) == 0 && len(class.FailClosed.Deny) > 0
		if hasAllowlist || inheritsInvalidDenylist {
			return
		}
		if len(access.Deny) == 0 { // keep the class's denylist, which the rules would otherwise replace
			access.Deny = class.Deny
		}
	}

	// WithAddressRules returns its receiver if the rules have no effect.
	merged := access.WithAddressRules(rules)
	if merged != &access {
		r.Policy.Access = merged
	}
}

// readAuthSnippet reads auth-snippet, and returns the headers that the snippet sends to the auth server. Directives
// such as "if" and "return", which can allow or deny a request without the auth server, go into r.authSteps.
func (r *reader) readAuthSnippet() []model.Header {
	compiled := r.compileSnippet("auth-snippet", contextAuth)
	if compiled.Snippet == nil {
		return nil
	}

	isGlobal := r.namespace == "" // global-auth-snippet in the ConfigMap
	forbiddenErr := r.checkSnippetsAllowed()
	switch {
	case compiled.FailClosedReason != "":
		r.failClosed("auth-snippet", "%s", compiled.FailClosedReason)
	case isGlobal && compiled.DependsOnRequest():
		r.failClosed("auth-snippet", "minato supports only proxy_set_header here")
	case compiled.DependsOnRequest() && forbiddenErr != nil:
		r.failClosed("auth-snippet", "%v", forbiddenErr)
	default:
		r.authSteps = compiled.Steps
	}
	return compiled.proxyHeaders
}

// classSnippets holds the parts of the ConfigMap's snippets that are needed to parse the Ingresses of the class.
type classSnippets struct {
	locationSnippet compiledSnippet
	upstreamNames   []string          // names of the upstream blocks in http-snippet
	variables       map[string]string // maps each variable that the snippets define to its model.Template name
}

// readSnippets reads http-snippet, server-snippet and location-snippet from the ConfigMap. If one of them cannot be
// compiled, the whole class fails closed.
func (g *GlobalConfig) readSnippets(keys *reader) {
	keys.collectSnippetVariables()

	compile := func(key string, ctx blockContext) compiledSnippet {
		compiled := keys.compileSnippet(key, ctx)
		if compiled.Snippet != nil && compiled.FailClosedReason != "" {
			g.FailClosed.All = append(g.FailClosed.All, key+" ("+compiled.FailClosedReason+")")
			return compiledSnippet{}
		}
		// allow and deny need the client's address, which is unknown if the trusted proxies are invalid.
		if compiled.hasAddressRules {
			g.FailClosed.All = append(g.FailClosed.All, g.FailClosed.Lists...)
		}
		return compiled
	}
	httpSnippet := compile("http-snippet", contextHTTP)
	serverSnippet := compile("server-snippet", contextServer)
	locationSnippet := compile("location-snippet", contextIngressPath)

	g.Snippets = model.ControllerSnippets{
		HTTP:   httpSnippet.Snippet,
		Maps:   httpSnippet.variableMaps,
		Server: serverSnippet.Snippet,
	}
	g.snippets = classSnippets{
		locationSnippet: locationSnippet,
		variables:       keys.snippetVariables,
		upstreamNames:   httpSnippet.upstreamNames,
	}

	// The regex locations of the ConfigMap are tried after the regex paths of the Ingresses.
	if server := g.Snippets.Server; server != nil {
		for i := range server.Locations {
			server.Locations[i].AfterRuleRegexes = true
		}
	}
}

// IsHarmlessSnippet reports whether a snippet for any nginx-based controller is known not to restrict access.
func IsHarmlessSnippet(snippet string) bool {
	directives, err := nginxconf.Parse(snippet)
	return err == nil && neverRestrictAccess(directives)
}

func neverRestrictAccess(directives []nginxconf.Directive) bool {
	for _, d := range directives {
		if !neverRestrictsAccess(d) {
			return false
		}
	}
	return true
}

func neverRestrictsAccess(d nginxconf.Directive) bool {
	switch d.Name {
	case "location", "if":
		return len(d.Block) > 0 && neverRestrictAccess(d.Block)
	case "proxy_set_header":
		return len(d.Args) == 2 && proxyOwnedHeaders.MatchString(http.CanonicalHeaderKey(d.Args[0]))
	case "add_header", "more_set_headers", "more_clear_headers", "expires", "default_type", "map", "geo":
		return true
	}
	return isUnneededDirective(d) || isIgnorableDirective(d)
}
