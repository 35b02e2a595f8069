package filter

import (
	"net/http"

	"minato/internal/model"
)

// rewriteTarget sets the method, path and query of the backend request, and applies the rule's rewrites to them. It
// returns true if it has rejected the request.
func rewriteTarget(x *exchange) bool {
	path, err := x.rule.RewritePath(x.path)
	if err != nil {
		return x.reject(model.CauseBadRequest, http.StatusBadRequest, "The path is ambiguous.")
	}

	x.out.Method = x.in.Method
	x.out.Path = path.Escaped
	x.out.Query = x.in.Query
	if snippet := x.rule.SnippetResult; snippet != nil && snippet.QueryRewritten {
		x.out.Query = snippet.Query
	}
	if change := x.policy.PathModifier; change != nil {
		x.out.Path = x.rule.ApplyPathChange(x.path, change)
	}

	// A query template replaces the whole query. If it expands to nothing but its leading "?", send no query.
	if query := x.policy.RewriteQuery; len(query) > 0 {
		x.out.Query = x.expander.Expand(query, x.queryEscapedVariable)
		if x.out.Query == "?" {
			x.out.Query = ""
		}
	}
	return false
}
