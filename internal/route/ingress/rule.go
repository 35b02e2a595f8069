package ingress

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
	"minato/internal/text/regexsize"
)

// ruleBuilder holds a table.Rule while it is compiled.
type ruleBuilder struct {
	table.Rule
	ingress               *model.Ingress
	unsupportedProtection model.UnsupportedProtection // access control that minato cannot provide
	duplicates            []*ruleBuilder              // see table.Rule.Duplicates
	isSlashRedirect       bool                        // the rule was generated to redirect "/path" to "/path/"
}

// defaultHSTS is the Strict-Transport-Security header that ingress-nginx sends by default. Browsers ignore it if they
// do not trust the certificate.
const defaultHSTS = "max-age=31536000; includeSubDomains"

// newBareRule returns a rule that belongs to an Ingress, but has none of its settings.
func newBareRule(ing *model.Ingress) *ruleBuilder {
	return &ruleBuilder{Rule: table.Rule{Source: Ref(ing.Name), YieldsToRegex: true}, ingress: ing}
}

// newRule returns a rule with the settings of an Ingress. It matches every path until setPath is called.
func newRule(ing *model.Ingress, backend model.IngressBackend, host string) *ruleBuilder {
	policy := ing.Policy()
	class := ing.TakenOverConfig

	r := newBareRule(ing)
	r.Policy = policy
	r.ResponseBlocksAccess = policy.StaticResponse != nil
	if class != nil {
		r.HSTS = class.Headers.HSTS
	} else if ing.TakenOver {
		r.HSTS = defaultHSTS
	}

	if policy.StaticResponse == nil {
		r.Backends = []table.Backend{{Pool: PoolName(ing, backend, policy.Upstream), Weight: 1, Source: r.Source}}
		if policy.DefaultBackend.Service != "" {
			r.ErrorPool = new(PoolName(ing, policy.DefaultBackend, model.Upstream{}))
		} else if len(policy.CustomErrors) > 0 && class != nil {
			r.ErrorPool = table.PoolName{Service: class.Flags.DefaultBackend}.OrNil()
		}
	}

	protection := ing.Protection()
	// An empty External.Host means that auth-url takes its host from the request, as in "https://$host/auth".
	authURLUsesHost := policy.Access != nil && policy.Access.External != nil && policy.Access.External.Host == ""
	if authURLUsesHost && host == "" && !protection.IsRequested() {
		// The rule matches any Host header, so the client could choose the server that authenticates it.
		protection.Annotations = []string{"auth-url ($host needs a rule with a host)"}
	}
	r.failClosed(protection)
	return r
}

// PoolName returns the name of the pool for a backend of an Ingress.
func PoolName(ing *model.Ingress, backend model.IngressBackend, upstream model.Upstream) table.PoolName {
	return table.PoolName{
		Service:            model.ServiceName{Namespace: ing.Name.Namespace, Name: backend.Service},
		Port:               backend.Port,
		PortName:           backend.PortName,
		Upstream:           upstream,
		NoExternalNames:    ing.NoExternalNames,
		AllowTargetPort:    ing.AllowTargetPorts,
		SearchesNamespaces: ing.TakenOver,
	}
}

// setPath sets the path that the rule matches. If no request can have that path, it returns advice for the user.
func (r *ruleBuilder) setPath(path model.IngressPath, useRegex bool) (problem string) {
	r.YieldsToRegex = false
	r.OriginalPath = path.Path
	r.Type = path.Type
	if useRegex {
		r.WasExact = path.Type == model.PathExact && !r.ingress.RequiresRegex(path.Path)
		r.setRegexPath(r.OriginalPath)
		return ""
	}

	keepTrailingSlash := r.Type != model.PathPrefix
	normalized, err := table.NormalizeRulePath(r.OriginalPath, keepTrailingSlash)
	r.Path = normalized
	if err != nil {
		return "write it as /NAME/NAME"
	}

	// The string prefix "/" matches every path, so store it in the same form as the Prefix path "/".
	if r.Type == model.PathStringPrefix && normalized == "/" {
		r.Type = model.PathPrefix
		r.Path = ""
	}
	return ""
}

// setRegexPath makes the rule match a regular expression as ingress-nginx does: case-insensitively, and anchored at the
// start of the path. Regexp is left nil if RE2 does not support the expression, or if it is too large.
func (r *ruleBuilder) setRegexPath(expr string) {
	r.Type = model.PathRegex
	r.Path = expr
	if !r.exceedsRegexQuota() {
		r.Regexp, _ = regexp.Compile("(?i)^" + expr)
	}
}

func (r *ruleBuilder) exceedsRegexQuota() bool {
	return r.ingress.ExceedsRegexQuota && regexsize.Expansion(r.OriginalPath) > 0
}

// setBacktrackingRegex compiles the rule's path with the backtracking engine, because package regexp does not support
// it. withinLimit is false if the host already has too many such paths. If the path cannot be used, a rule with access
// control fails closed. For any other rule, the problem is returned.
func (r *ruleBuilder) setBacktrackingRegex(withinLimit bool) (problem string) {
	// Regexp matches only the literal prefix, so it matches every path that the full expression does.
	r.Regexp = literalPrefixRegexp(r.OriginalPath)
	if withinLimit && !r.exceedsRegexQuota() {
		if expr, err := pcre.Compile("(?i)^" + r.Path); err == nil {
			r.BacktrackingRegexp = expr
			return ""
		}
	}

	switch {
	case r.mayReject():
	case r.exceedsRegexQuota():
		return "it is too large: " + regexsize.QuotaReason
	default:
		return fmt.Sprintf("it is not a regular expression that minato supports, or the host has more than %d with "+
			"look-ahead or back references", pcre.MaxBacktrackingExpressions)
	}

	// The expression cannot be evaluated. Reject all requests for its literal prefix, so that none bypasses access
	// control.
	protection := r.unsupportedProtection
	protection.Annotations = append(slices.Clip(protection.Annotations),
		fmt.Sprintf("path %s (an expression that minato does not support)", r.OriginalPath))
	r.failClosed(protection)
	return ""
}

// setRedirect makes the rule answer every request with a redirect to "$scheme://" followed by target.
func (r *ruleBuilder) setRedirect(status int, target ...model.TemplatePart) {
	location := append(model.Template{variablePart("scheme"), literalPart("://")}, target...)
	r.Policy = &model.RoutePolicy{
		HTTPSRedirect:  model.RedirectNever,
		StaticResponse: &model.StaticResponse{Status: status, Location: location},
	}
	r.ResponseBlocksAccess = false
	r.Backends = nil
	r.ErrorPool = nil
}

func literalPart(text string) model.TemplatePart  { return model.TemplatePart{Literal: text} }
func variablePart(name string) model.TemplatePart { return model.TemplatePart{Variable: name} }

// editPolicy replaces the rule's policy by an edited copy. The original is shared with the Ingress and must not change.
func (r *ruleBuilder) editPolicy(edit func(*model.RoutePolicy)) {
	policy := *r.Policy
	edit(&policy)
	r.Policy = &policy
}

// build returns the rule for the table, and fills in the fields that are derived from its path and its policy.
func (r *ruleBuilder) build(host string) *table.Rule {
	rule := r.Rule
	rule.Host = host
	for _, duplicate := range r.duplicates {
		rule.Duplicates = append(rule.Duplicates, duplicate.build(host))
	}

	// rewrite-target applies to regex paths. It also applies to a default backend, which ingress-nginx treats as the path
	// "/".
	actsAsRoot := r.IsDefault && isFromNginx(r.ingress) && host != ""
	if (r.Type == model.PathRegex || actsAsRoot) && r.Policy.RewritesPath(cmp.Or(r.OriginalPath, "/")) {
		rule.Rewrite = r.Policy.Rewrite
	}

	// The affinity cookie's Path defaults to the rule's path. A regex path or a default backend has no literal path, so
	// use "/".
	if affinity := r.Policy.Affinity; affinity != nil {
		switch {
		case affinity.Path != "":
			rule.CookiePath = affinity.Path
		case r.Type == model.PathRegex || r.IsDefault:
			rule.CookiePath = "/"
		default:
			rule.CookiePath = r.OriginalPath
		}
	}

	if config := r.ingress.ProxyConfig(); config != nil {
		rule.HeaderDenyRules = config.BlockedHeaders
		rule.ProxyConfig = config
	}
	return &rule
}
