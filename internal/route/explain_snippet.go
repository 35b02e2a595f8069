package route

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// exampleRequest is the request that Explain traces: a GET without headers, from no particular address.
type exampleRequest struct {
	host, path       string
	https            bool
	lastVariable     string   // the last variable looked up, not counting those derived from the URL
	assumedVariables []string // variables whose values were guessed, because the URL does not determine them
}

// lookupVariable returns the value of an nginx variable for the request. If the URL does not determine the value, it
// returns a default and adds the variable to assumedVariables.
func (r *exampleRequest) lookupVariable(name string) string {
	scheme := "http"
	port := "80"
	httpsFlag := ""
	if r.https {
		scheme = "https"
		port = "443"
		httpsFlag = "on"
	}

	name = strings.TrimPrefix(name, table.AllValuesPrefix)
	switch name {
	case "host", "http_host", "best_http_host", "server_name":
		return r.host
	case "request_uri", table.RawRequestURIVariable:
		return r.path
	case "scheme", "pass_access_scheme":
		return scheme
	case "server_port", "pass_server_port", "pass_port":
		return port
	case "https":
		return httpsFlag
	}

	// The URL does not determine any other variable, so record it as assumed. Do not record "$is_args$args" and
	// "$and_args": every rewrite uses them to copy the query string, and they do not affect routing.
	copiesQuery := name == "is_args" || name == "and_args" || (name == "args" && r.lastVariable == "is_args")
	r.lastVariable = name
	if !copiesQuery && !slices.Contains(r.assumedVariables, "$"+name) {
		r.assumedVariables = append(r.assumedVariables, "$"+name)
	}
	return table.DefaultVariables(name)
}

// redirectLocation returns the target of a redirect response, or "" if another request for the same URL may get a
// different one. It works on a copy of r, so it records no variables.
func (r exampleRequest) redirectLocation(response *model.StaticResponse) string {
	r.assumedVariables = slices.Clone(r.assumedVariables)
	location := new(model.Expander).Expand(response.Location, r.lookupVariable)
	if len(r.assumedVariables) > 0 {
		return ""
	}

	if response.TrimSlash {
		return strings.TrimSuffix(location, "/")
	}
	return location
}

// addSnippetDetails appends to the outcome how snippets changed the request, and which variables the result depends on.
func (e *Explanation) addSnippetDetails(req *exampleRequest) {
	if e.Rule == nil || e.Rule.SnippetResult == nil {
		return
	}

	result := e.Rule.SnippetResult
	isForwarded := !e.DirectResponse && !e.RedirectsToHTTPS
	if result.PathRewritten && e.DirectResponse {
		e.Outcome += ", after a rewrite to " + result.Path.Escaped
	} else if result.Query != "" && isForwarded {
		e.Outcome += "; the query is " + result.Query
	}

	if len(req.assumedVariables) > 0 {
		e.Outcome += fmt.Sprintf("; the result depends on %s, and assumes a GET request without headers, from an "+
			"unknown address", strings.Join(req.assumedVariables, ", "))
	}
}

// explainClassSnippets returns the outcome if the snippets of a class answer the request instead of its default
// backend.
func explainClassSnippets(req *exampleRequest, port *table.Port, path table.Path) (outcome string, answered bool) {
	rule := port.Lookup(table.Request{SNI: req.host, Host: req.host, Path: path}, req.lookupVariable).Rule
	if rule == nil || rule.SnippetResult == nil || rule.Policy.StaticResponse == nil {
		return "", false
	}
	return fmt.Sprintf("answers with status %d (%s in the ConfigMap of the class): no Ingress has a rule for host %s",
		rule.Policy.StaticResponse.Status, rule.SnippetResult.AnsweredBy, req.host), true
}

// ruleBeforeSnippets returns the rule that matched before snippets changed the result of a lookup, or nil if none did.
func ruleBeforeSnippets(rule *table.Rule) *table.Rule {
	if rule != nil && rule.SnippetResult != nil {
		return rule.SnippetResult.BaseRule
	}
	return rule
}

// isDivertedBySnippet reports whether a snippet handled the request itself or rewrote its path. rule is the result of a
// lookup, and may be nil.
func isDivertedBySnippet(rule *table.Rule) bool {
	if rule == nil || rule.SnippetResult == nil {
		return false
	}
	return rule.SnippetResult.BaseRule == nil || rule.SnippetResult.PathRewritten
}

func snippetAttributes(rule *table.Rule) []string {
	var attrs []string
	if rule.ServerBlock != nil {
		attrs = append(attrs, fmt.Sprintf("serverSnippet={%s}", rule.ServerBlock.Policy.Snippet))
	}
	if snippet := rule.Policy.Snippet; snippet != nil && snippet.String() != "" {
		attrs = append(attrs, fmt.Sprintf("snippet={%s}", snippet))
	}
	return attrs
}
