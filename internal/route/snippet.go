package route

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// exampleRequest is the request that Explain follows: a GET without headers, from no particular address.
type exampleRequest struct {
	host, path       string
	https            bool
	lastVariable     string   // the variable that was read last
	assumedVariables []string // the variables that were read, and that another request for the same address may change
}

func (q *exampleRequest) lookupVariable(name string) string {
	scheme := "http"
	port := "80"
	on := ""
	if q.https {
		scheme = "https"
		port = "443"
		on = "on"
	}

	name = strings.TrimPrefix(name, table.AllValuesPrefix)
	switch name {
	case "host", "http_host", "best_http_host", "server_name":
		return q.host
	case "request_uri", table.RawRequestURIVariable:
		return q.path
	case "scheme", "pass_access_scheme":
		return scheme
	case "server_port", "pass_server_port", "pass_port":
		return port
	case "https":
		return on
	}

	passedOn := name == "is_args" || name == "and_args" || (name == "args" && q.lastVariable == "is_args") // by every rewrite
	q.lastVariable = name
	if !passedOn && !slices.Contains(q.assumedVariables, "$"+name) {
		q.assumedVariables = append(q.assumedVariables, "$"+name)
	}
	return table.DefaultVariables(name)
}

// redirectLocation returns the address to which an answer redirects; empty if another request for the URL may get another one.
func (q exampleRequest) redirectLocation(a *model.StaticResponse) string {
	q.assumedVariables = slices.Clone(q.assumedVariables)
	to := new(model.Expander).Expand(a.Location, q.lookupVariable)
	if len(q.assumedVariables) > 0 {
		return ""
	}
	if a.TrimSlash {
		return strings.TrimSuffix(to, "/")
	}
	return to
}

// addSnippetDetails adds to the outcome what snippets have done, and what they would do for other requests.
func (e *Explanation) addSnippetDetails(q *exampleRequest) {
	if e.Rule == nil || e.Rule.SnippetResult == nil {
		return
	}
	if run := e.Rule.SnippetResult; run.Rewritten && e.DirectResponse {
		e.Outcome += ", after a rewrite to " + run.Path.Escaped
	} else if run.Query != "" && !e.DirectResponse && !e.RedirectsToHTTPS {
		e.Outcome += "; the query is " + run.Query
	}
	if len(q.assumedVariables) > 0 {
		e.Outcome += fmt.Sprintf("; the result depends on %s, and is that for a GET request without headers, from an "+
			"unknown address", strings.Join(q.assumedVariables, ", "))
	}
}

// explainClassSnippets returns the outcome if the snippets of a class answer in place of its default backend.
func explainClassSnippets(q *exampleRequest, port *table.Port, path table.Path) (outcome string, answered bool) {
	r := port.Lookup(table.Request{SNI: q.host, Host: q.host, Path: path}, q.lookupVariable).Rule
	if r == nil || r.SnippetResult == nil || r.Policy.StaticResponse == nil {
		return "", false
	}
	return fmt.Sprintf("status %d by %s in the ConfigMap of the class: no Ingress has a rule for host %s",
		r.Policy.StaticResponse.Status, r.SnippetResult.AnsweredBy, q.host), true
}

// baseRule returns the rule of the table that a rule for one request was made of; nil if there is none.
func baseRule(r *table.Rule) *table.Rule {
	if r != nil && r.SnippetResult != nil {
		return r.SnippetResult.BaseRule
	}
	return r
}

// snippetAttributes lists what snippets do to the requests of a rule.
func snippetAttributes(r *table.Rule) (all []string) {
	if r.ServerBlock != nil {
		all = append(all, fmt.Sprintf("serverSnippet={%s}", r.ServerBlock.Policy.Snippet))
	}
	if s := r.Policy.Snippet; s != nil && s.String() != "" {
		all = append(all, fmt.Sprintf("snippet={%s}", s))
	}
	return all
}
