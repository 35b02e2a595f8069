package table

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"minato/internal/model"
)

// SnippetResult is what snippets have made of one request.
type SnippetResult struct {
	BaseRule       *Rule  // the rule of the table that serves it; nil if a snippet answers before that
	AnsweredBy     string // the part of a snippet that answers then
	Rewritten      bool
	Path           Path // only Match is set unless it is Rewritten
	QueryRewritten bool
	Query          string // with QueryRewritten: that for the backend, with "?" before it

	ProxyPass        *model.ProxyPass // that gets the request; nil: none
	OmitProxyHeaders bool             // its server gets none of the usual headers of the proxy

	proxyPassPath   Path // for the server of Pass; zero: the same as for a backend
	variables       map[string]string
	groups          []string
	groupsFromPath  bool // they are without escapes
	readsRequestURI bool // a step has read $request_uri
}

// RawRequestURIVariable is the variable for the path and the query as the client wrote them.
const RawRequestURIVariable = "raw_request_uri"

// AllValuesPrefix comes before the variable for a header to get all its values. nginx joins them, so a condition sees
// each.
const AllValuesPrefix = "all_"

// Variable returns the value of a variable that snippets decide about. r may be nil.
func (r *SnippetResult) Variable(name string) (value string, ok bool) {
	switch {
	case r == nil:
	case len(name) == 1:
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

// QueryVariable returns the value of a variable that follows from a query, as it is written there.
func QueryVariable(query, name string) (value string, ok bool) {
	args := strings.TrimPrefix(query, "?")
	switch name {
	case "args", "query_string":
		return args, true
	case "is_args":
		return "?"[:min(1, len(args))], true
	case "and_args": // none of nginx's: the query for an address that has one
		return "&"[:min(1, len(args))] + args, true
	}

	wanted, ok := strings.CutPrefix(name, "arg_")
	if ok {
		for part := range strings.SplitSeq(args, "&") {
			if key, value, has := strings.Cut(part, "="); has && strings.EqualFold(key, wanted) {
				return value, true
			}
		}
	}
	return "", ok
}

// snippetRunner has the state of a Run while snippets run. The Variables are not a field, because they would then escape to
// the heap for every request.
type snippetRunner struct {
	*SnippetResult
	host              *Host
	rule, serverBlock *Rule // each may be nil
	clientPath        Path  // by the client

	expander         model.Expander
	rewriteCount     int
	searchAgain      bool           // the location must be searched again
	activeIf         *model.Snippet // of the last "if" that held
	response         *model.StaticResponse
	failClosedReason string
}

func (r *snippetRunner) lookupVariable(request Variables, name string) string {
	if value, ok := r.Variable(name); ok {
		return value
	}
	if name == "server_name" {
		return cmp.Or(r.rule, r.serverBlock, &emptyRule).serverName()
	}
	if value, ok := r.rule.Variable(name); ok {
		return value
	}
	if strings.HasPrefix(name, "http_") && name != "http_host" {
		return request(AllValuesPrefix + name)
	}

	if strings.HasPrefix(name, model.MapVariablePrefix) {
		for _, rule := range [...]*Rule{r.rule, r.serverBlock} {
			if rule != nil && rule.Controller != nil {
				return rule.Controller.Snippets.Maps[name].Value(&r.expander,
					func(name string) string { return r.lookupVariable(request, name) })
			}
		}
	}

	r.readsRequestURI = r.readsRequestURI || name == "request_uri"
	return request(name)
}

// runSteps runs steps until one of them stops the others.
func (r *snippetRunner) runSteps(value Variables, all []model.SnippetStep) (stopped bool, err error) {
	for _, s := range all {
		switch {
		case s.Set != nil:
			r.runSet(value, s.Set)
		case s.Rewrite != nil:
			stopped, err = r.runRewrite(value, s.Rewrite)
		case s.Return != nil:
			r.setResponse(value, s.Return.Status, s.Return.Location, s.Return.Body)
			return true, nil
		case s.If != nil:
			stopped, err = r.runIf(value, s.If)
		default:
			stopped, r.searchAgain = true, false
		}

		if stopped || err != nil {
			return true, err
		}
	}
	return false, nil
}

func (r *snippetRunner) runSet(value Variables, s *model.SnippetSet) {
	text := r.expander.Expand(s.Value, value)
	if s.Variable == "args" {
		r.setQuery("?" + text)
	} else {
		r.setVariable(s.Variable, text)
	}
}

func (r *snippetRunner) setVariable(name, value string) {
	if r.variables == nil {
		r.variables = map[string]string{}
	}
	r.variables[name] = value
}

func (r *snippetRunner) setQuery(query string) {
	r.QueryRewritten, r.Query = true, EscapeArgument(query, "#")
	if query == "?" {
		r.Query = ""
	}
}

func (r *snippetRunner) runIf(value Variables, c *model.SnippetIf) (stopped bool, err error) {
	subject := value(c.Variable)
	holds := subject != "" && subject != "0"
	if c.Pattern != nil {
		holds, err = r.matchAndCapture(c.Pattern, subject, c.Variable == "uri" || c.Variable == "document_uri")
	} else if c.HasValue {
		holds = subject == r.expander.Expand(c.Value, value)
	}

	if err != nil || holds == c.Negated {
		return false, err
	}

	if c.Then.FailClosedReason != "" {
		r.failClosedReason = c.Then.FailClosedReason
		r.response = unavailableResponse
		return true, nil
	}

	r.activeIf = c.Then
	return r.runSteps(value, c.Then.Steps)
}

func (r *snippetRunner) matchAndCapture(pattern model.Regexp, text string, ofPath bool) (bool, error) {
	groups, err := pattern.Groups(text)
	r.storeGroups(groups, pattern.Names(), ofPath)
	return groups != nil, err
}

func (r *snippetRunner) storeGroups(groups, names []string, ofPath bool) {
	r.groups = groups
	r.groupsFromPath = ofPath
	for i, name := range names[:min(len(names), len(groups))] {
		if name != "" {
			r.setVariable(model.SetVariablePrefix+strings.ToLower(name), groups[i])
		}
	}
}

func (r *snippetRunner) runRewrite(value Variables, w *model.SnippetRewrite) (stopped bool, err error) {
	if matches, err := r.matchAndCapture(w.Pattern, r.Path.Normalized, true); !matches {
		return false, err
	}
	if w.Status != 0 {
		r.setResponse(value, w.Status, slices.Concat(w.Path, w.Query), nil)
		return true, nil
	}

	to := r.expander.Expand(w.Path, value)
	query := r.expander.Expand(w.Query, func(name string) string { return r.escapeForQuery(name, value(name)) })

	// nginx would keep "..", so the location would not be the one for the path that the backend reads.
	if hasDotSegment(to) {
		return true, ErrAmbiguousPath
	}

	r.setQuery(query)
	r.Path, err = parseRewrittenPath(to)
	r.Rewritten = true
	r.searchAgain = !w.Break
	r.rewriteCount = r.rewriteCount + 1
	return w.Last || w.Break, err
}

// setResponse answers the request. The texts are expanded now, because later steps could change their variables.
func (r *snippetRunner) setResponse(value Variables, status int, location, body model.Template) {
	query := slices.IndexFunc(location, func(p model.TemplatePart) bool { return strings.Contains(p.Literal, "?") })
	if query < 0 {
		query = len(location)
	}
	path := r.expander.Expand(location[:query], func(name string) string { return r.escapeForPath(name, value(name)) })
	rest := r.expander.Expand(location[query:], func(name string) string { return r.escapeForQuery(name, value(name)) })
	text := r.expander.Expand(body, value)
	r.response = &model.StaticResponse{Status: status, Body: model.Template{{Literal: text}}}
	if len(location) > 0 {
		r.response.Location = model.Template{{Literal: path + rest}}
	}
}

// isPathVariable reports whether a variable is a part of the path, and so has lost its escapes.
func (r *snippetRunner) isPathVariable(name string) bool {
	return name == "uri" || name == "document_uri" || (len(name) == 1 && r.groupsFromPath)
}

func (r *snippetRunner) escapeForPath(name, value string) string {
	if r.isPathVariable(name) {
		return Escape(value)
	}
	return EscapeArgument(value, "")
}

func (r *snippetRunner) escapeForQuery(name, value string) string {
	if r.isPathVariable(name) {
		return EscapePathForQuery(value, r.clientPath.Escaped)
	}
	return EscapeArgument(value, "")
}

// EscapePathForQuery escapes a part of a path for a query. nginx does so only if the path that was sent has an escape
// or a plus, so "/a&b" gives two arguments and "/a%26b" gives one.
func EscapePathForQuery(part, clientPath string) string {
	if unescaped, err := url.PathUnescape(part); err == nil {
		part = unescaped
	}
	if !strings.ContainsAny(clientPath, "%+") {
		return EscapeArgument(part, "#")
	}
	return EscapeArgument(part, "\"#%&+;<>?\\^`{|}")
}

// EscapeArgument escapes some characters, besides spaces, control characters and those outside of ASCII.
func EscapeArgument(text, special string) string {
	return escapeIf(text, func(c byte) bool { return c <= ' ' || c >= 0x7f || strings.IndexByte(special, c) >= 0 })
}
