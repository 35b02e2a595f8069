package table

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"minato/internal/model"
)

// SnippetResult is the outcome of running snippets for one request.
type SnippetResult struct {
	BaseRule       *Rule  // the Ingress rule that serves the request; nil if a snippet does
	AnsweredBy     string // the snippet block that serves the request, if BaseRule is nil
	PathRewritten  bool
	Path           Path // the path after rewrites; without any, only Normalized is set
	QueryRewritten bool
	Query          string // the query for the backend, with its leading "?"; valid only if QueryRewritten is true

	ProxyPass        *model.ProxyPass // the proxy_pass directive that forwards the request, or nil
	OmitProxyHeaders bool             // the proxy_pass server gets none of the proxy's usual headers

	proxyPassPath   Path // the path to send to the proxy_pass target; zero means the usual path
	variables       map[string]string
	groups          []string // capture groups of the last regular expression
	groupsFromPath  bool     // groups were captured from the path, so they are unescaped
	readsRequestURI bool     // a step has read $request_uri
}

// RawRequestURIVariable is the variable that holds the path and query exactly as the client sent them.
const RawRequestURIVariable = "raw_request_uri"

// AllValuesPrefix turns a header variable into one that holds all values of a repeated header, joined as in nginx. An
// example is "all_http_accept".
const AllValuesPrefix = "all_"

// Variable returns the value of a variable that snippets can set or change, such as $1 or $uri. r may be nil.
func (r *SnippetResult) Variable(name string) (value string, ok bool) {
	switch {
	case r == nil:
	case model.IsCaptureGroup(name):
		return captureGroup(r.groups, name), true
	case strings.HasPrefix(name, model.SetVariablePrefix):
		return r.variables[name], true
	case name == "uri" || name == "document_uri":
		return r.Path.Normalized, true
	case name == "proxy_host" && r.ProxyPass != nil:
		return r.ProxyPass.Authority, true
	case r.QueryRewritten:
		return QueryVariable(r.Query, name)
	}
	return "", false
}

// QueryVariable returns the value of a variable that is derived from query, such as $args or $arg_name. The value is
// not unescaped.
func QueryVariable(query, name string) (value string, ok bool) {
	args := strings.TrimPrefix(query, "?")
	switch name {
	case "args", "query_string":
		return args, true
	case "is_args":
		if args == "" {
			return "", true
		}
		return "?", true
	case "and_args": // not an nginx variable: appends the query to a URL that already has one
		if args == "" {
			return "", true
		}
		return "&" + args, true
	}

	argName, ok := strings.CutPrefix(name, "arg_")
	if !ok {
		return "", false
	}
	for pair := range strings.SplitSeq(args, "&") {
		key, value, hasValue := strings.Cut(pair, "=")
		if hasValue && strings.EqualFold(key, argName) {
			return value, true
		}
	}
	return "", true
}

// snippetRunner holds the state of one request while snippets run. The request's Variables are not a field, because
// they would then escape to the heap for every request.
type snippetRunner struct {
	*SnippetResult
	host        *Host
	rule        *Rule // the rule that matches the current path; may be nil
	serverBlock *Rule // may be nil
	clientPath  Path  // the path before any rewrite

	expander            model.Expander
	budget              workBudget // of the regular expressions
	rewriteCount        int
	needsLocationSearch bool                  // a rewrite requires a new location search
	lastTrueIf          *model.Snippet        // body of the last "if" whose condition was true
	response            *model.StaticResponse // set once a snippet has answered the request
	failClosedReason    string
}

// lookupVariable returns the value of a variable as snippets see it. Variables that depend on neither the snippets nor
// the rule come from requestVars.
func (r *snippetRunner) lookupVariable(requestVars Variables, name string) string {
	if value, ok := r.Variable(name); ok {
		return value
	}
	if name == "server_name" {
		return cmp.Or(r.rule, r.serverBlock, &emptyRule).serverName()
	}
	if value, ok := r.rule.Variable(name); ok {
		return value
	}
	// Snippets see all values of a repeated header, joined together.
	if strings.HasPrefix(name, "http_") && name != "http_host" {
		return requestVars(AllValuesPrefix + name)
	}

	// Variables from nginx map blocks are computed on demand. The blocks are in the controller's configuration.
	if strings.HasPrefix(name, model.MapVariablePrefix) {
		for _, rule := range [...]*Rule{r.rule, r.serverBlock} {
			if rule != nil && rule.ProxyConfig != nil {
				vars := func(name string) string { return r.lookupVariable(requestVars, name) }
				return rule.ProxyConfig.Snippets.Maps[name].Value(&r.expander, vars)
			}
		}
	}

	// Note the use of $request_uri, so that checkAlternativePaths also tries its other forms.
	if name == "request_uri" {
		r.readsRequestURI = true
	}
	return requestVars(name)
}

// runSteps runs steps in order. It reports stopped if they ended early: at a return, a break, an error, or a rewrite
// with a flag such as "last".
func (r *snippetRunner) runSteps(vars Variables, steps []model.SnippetStep) (stopped bool, err error) {
	for _, step := range steps {
		switch {
		case step.Set != nil:
			r.runSet(vars, step.Set)
		case step.Rewrite != nil:
			stopped, err = r.runRewrite(vars, step.Rewrite)
		case step.Return != nil:
			r.setResponse(vars, step.Return.Status, step.Return.Location, step.Return.Body)
			return true, nil
		case step.If != nil:
			stopped, err = r.runIf(vars, step.If)
		default: // the break directive
			stopped = true
			r.needsLocationSearch = false
		}

		if stopped || err != nil {
			return true, err
		}
	}
	return false, nil
}

// runSet runs a set directive. Setting $args replaces the query.
func (r *snippetRunner) runSet(vars Variables, set *model.SnippetSet) {
	value := r.expander.Expand(set.Value, vars)
	if set.Variable == "args" {
		r.setQuery("?" + value)
	} else {
		r.setVariable(set.Variable, value)
	}
}

func (r *snippetRunner) setVariable(name, value string) {
	if r.variables == nil {
		r.variables = map[string]string{}
	}
	r.variables[name] = value
}

// setQuery replaces the query for the backend. query includes its leading "?".
func (r *snippetRunner) setQuery(query string) {
	r.QueryRewritten = true
	r.Query = EscapeArgument(query, "#")
	if query == "?" {
		r.Query = ""
	}
}

// runIf evaluates the condition of an "if" block, and runs its steps if the condition is true.
func (r *snippetRunner) runIf(vars Variables, block *model.SnippetIf) (stopped bool, err error) {
	value := vars(block.Variable)
	var matches bool
	switch {
	case block.Pattern != nil:
		isPath := block.Variable == "uri" || block.Variable == "document_uri"
		matches, err = r.matchAndCapture(block.Pattern, value, isPath)
	case block.HasValue:
		matches = value == r.expander.Expand(block.Value, vars)
	default: // as in nginx, a bare variable is false if it is empty or "0"
		matches = value != "" && value != "0"
	}
	if err != nil || matches == block.Negated {
		return false, err
	}

	// The block asks for protection that minato cannot provide, so reject the request.
	if block.Then.FailClosedReason != "" {
		r.failClosedReason = block.Then.FailClosedReason
		r.response = unavailableResponse
		return true, nil
	}

	r.lastTrueIf = block.Then
	return r.runSteps(vars, block.Then.Steps)
}

// textIsPath tells matchAndCapture and storeGroups that the matched text is the request path.
const textIsPath = true

// matchAndCapture reports whether text matches pattern, and replaces the stored capture groups.
func (r *snippetRunner) matchAndCapture(pattern model.Regexp, text string, isPath bool) (bool, error) {
	if !r.budget.spend(pattern.Work(text) * r.readings()) {
		return false, errSnippetLimit
	}

	groups, err := pattern.Groups(text)
	r.storeGroups(groups, pattern.Names(), isPath)
	return groups != nil, err
}

// readings returns how often the snippets run for one request.
func (r *snippetRunner) readings() int { return 1 + len(r.clientPath.Alternatives) }

// storeGroups makes capture groups available as $1 to $9, and named groups as variables.
func (r *snippetRunner) storeGroups(groups, names []string, isPath bool) {
	r.groups = groups
	r.groupsFromPath = isPath
	for i, name := range names[:min(len(names), len(groups))] {
		if name != "" {
			r.setVariable(model.SetVariablePrefix+strings.ToLower(name), groups[i])
		}
	}
}

// runRewrite runs a rewrite directive. If its pattern matches, it redirects the client or changes the path and query.
func (r *snippetRunner) runRewrite(vars Variables, rewrite *model.SnippetRewrite) (stopped bool, err error) {
	matches, err := r.matchAndCapture(rewrite.Pattern, r.Path.Normalized, textIsPath)
	if !matches {
		return false, err
	}
	if rewrite.Status != 0 {
		r.setResponse(vars, rewrite.Status, slices.Concat(rewrite.Path, rewrite.Query), nil)
		return true, nil
	}

	path := r.expander.Expand(rewrite.Path, vars)
	query := r.expander.Expand(rewrite.Query, func(name string) string { return r.escapeForQuery(name, vars(name)) })

	// nginx would keep "..", so it would choose the location for a different path than the one the backend serves.
	if hasDotSegment(path) {
		return true, ErrAmbiguousPath
	}

	r.setQuery(query)
	r.Path, err = parseRewrittenPath(path)
	r.PathRewritten = true
	r.needsLocationSearch = !rewrite.Break
	r.rewriteCount++
	return rewrite.Last || rewrite.Break, err
}

// setResponse answers the request. It expands the templates now, because later steps could change their variables.
func (r *snippetRunner) setResponse(vars Variables, status int, location, body model.Template) {
	// Variables are escaped differently in the path and in the query, so split the redirect target at its "?".
	queryStart := slices.IndexFunc(location, func(p model.TemplatePart) bool { return strings.Contains(p.Literal, "?") })
	if queryStart < 0 {
		queryStart = len(location)
	}

	pathVars := func(name string) string { return r.escapeForPath(name, vars(name)) }
	queryVars := func(name string) string { return r.escapeForQuery(name, vars(name)) }
	path := r.expander.Expand(location[:queryStart], pathVars)
	query := r.expander.Expand(location[queryStart:], queryVars)
	text := r.expander.Expand(body, vars)

	r.response = &model.StaticResponse{Status: status, Body: model.Template{{Literal: text}}}
	if len(location) > 0 {
		r.response.Location = model.Template{{Literal: path + query}}
	}
}

// isPathVariable reports whether a variable holds a part of the path, and has therefore been unescaped.
func (r *SnippetResult) isPathVariable(name string) bool {
	return name == "uri" || name == "document_uri" || (model.IsCaptureGroup(name) && r.groupsFromPath)
}

// escapeForPath escapes the value of the named variable for use in the path of a URL.
func (r *snippetRunner) escapeForPath(name, value string) string {
	if r.isPathVariable(name) {
		return EscapePath(value)
	}
	return EscapeArgument(value, "")
}

// escapeForQuery escapes the value of the named variable for use in the query of a URL.
func (r *snippetRunner) escapeForQuery(name, value string) string {
	if r.isPathVariable(name) {
		return EscapePathForQuery(value, r.clientPath.Escaped)
	}
	return EscapeArgument(value, "")
}

// EscapePathForQuery escapes part of a path for use in a query. Like nginx, it escapes query separators such as "&"
// only if clientPath contains "%" or "+". So "/a&b" becomes two query parameters, and "/a%26b" becomes one.
func EscapePathForQuery(part, clientPath string) string {
	if unescaped, err := url.PathUnescape(part); err == nil {
		part = unescaped
	}
	if !strings.ContainsAny(clientPath, "%+") {
		return EscapeArgument(part, "#")
	}
	return EscapeArgument(part, "\"#%&+;<>?\\^`{|}")
}

// EscapeArgument percent-encodes spaces, control characters, non-ASCII bytes and the bytes listed in special.
func EscapeArgument(text, special string) string {
	return escapeIf(text, func(c byte) bool { return c <= ' ' || c >= 0x7f || strings.IndexByte(special, c) >= 0 })
}
