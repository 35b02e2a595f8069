package ingress

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
)

// ruleBuilder is a rule of the table while it is compiled.
type ruleBuilder struct {
	table.Rule
	ingress         *model.Ingress
	protection      model.UnsupportedProtection // that minato cannot give; only close sets it
	isSlashRedirect bool                        // nobody has written it: it only adds a slash
}

// defaultHSTS is the value that ingress-nginx sends. Browsers ignore it if they do not trust the certificate.
const defaultHSTS = "max-age=31536000; includeSubDomains"

// newBareRule returns a rule that belongs to an Ingress, but has none of its settings.
func newBareRule(i *model.Ingress) *ruleBuilder {
	return &ruleBuilder{Rule: table.Rule{Source: Ref(i.Name)}, ingress: i}
}

// newRule returns a rule with the settings of an Ingress, for every path of a host.
func newRule(i *model.Ingress, b model.IngressBackend, host string) *ruleBuilder {
	r := newBareRule(i)
	r.Policy, r.ResponseBlocksAccess = i.Policy(), i.Policy().StaticResponse != nil
	if c := i.TakenOverConfig; c != nil {
		r.HSTS = c.Headers.HSTS
	} else if i.TakenOver {
		r.HSTS = defaultHSTS
	}

	if i.Policy().StaticResponse == nil {
		r.Backends = []table.Backend{{Pool: PoolName(i, b, i.Policy().Upstream), Weight: 1, Source: r.Source}}
		if d := i.Policy().DefaultBackend; d.Service != "" {
			r.ErrorPool = new(PoolName(i, d, model.Upstream{}))
		} else if len(i.Policy().CustomErrors) > 0 && i.TakenOverConfig != nil {
			r.ErrorPool = table.PoolName{Service: i.TakenOverConfig.Flags.DefaultBackend}.OrNil()
		}
	}

	protection := i.Protection()
	a := i.Policy().Access
	if a != nil && a.External != nil && a.External.Host == "" && host == "" && !protection.IsRequested() {
		// The client would choose the server that lets it in.
		protection.Annotations = []string{"auth-url ($host needs a rule with a host)"}
	}

	r.failClosed(protection)
	return r
}

// PoolName returns the name of the pool for a backend of an Ingress.
func PoolName(i *model.Ingress, b model.IngressBackend, u model.Upstream) table.PoolName {
	return table.PoolName{
		Service:         model.ServiceName{Namespace: i.Name.Namespace, Name: b.Service},
		Port:            b.Port,
		PortName:        b.PortName,
		Upstream:        u,
		NoExternalNames: i.NoExternalNames,
		AllowTargetPort: i.AllowTargetPorts,
	}
}

// setPath sets what the rule matches. It returns a problem if that can be nothing.
func (r *ruleBuilder) setPath(p model.IngressPath, regex bool) (problem string) {
	r.OriginalPath = p.Path
	r.Type = p.Type
	if regex {
		r.setRegexPath(r.OriginalPath)
		return ""
	}

	path, err := table.NormalizeRulePath(r.OriginalPath, r.Type != model.PathPrefix)
	r.Path = path
	if err != nil {
		return "write it as /NAME/NAME"
	}
	if r.Type == model.PathStringPrefix && path == "/" {
		r.Type = model.PathPrefix
		r.Path = ""
	}
	return ""
}

// setRegexPath reads the path as ingress-nginx does where regular expressions are used: without regard to case, and
// matching the beginning of a request's path. Regexp is nil if RE2 lacks the expression.
func (r *ruleBuilder) setRegexPath(path string) {
	r.Type = model.PathRegex
	r.Path = path
	r.Regexp, _ = regexp.Compile("(?i)^" + path)
}

// setBacktracking compiles an expression that RE2 lacks, if the host has room for it.
func (r *ruleBuilder) setBacktracking(room bool) (problem string) {
	r.Regexp = literalPrefixRegexp(r.OriginalPath)
	if room {
		if e, err := pcre.Compile("(?i)^" + r.Path); err == nil {
			r.Backtracking = e
			return ""
		}
	}

	if !r.RestrictsAccess() && !r.Policy.Snippet.MayReject() {
		return fmt.Sprintf("it is not a regular expression that minato supports, or the host has more than %d with "+
			"look-ahead or back references", pcre.MaxBacktracking)
	}

	protection := r.protection // whatever it means, its requests must not reach a backend unprotected
	protection.Annotations = append(slices.Clip(protection.Annotations),
		fmt.Sprintf("path %s (an expression that minato does not support)", r.OriginalPath))
	r.failClosed(protection)
	return ""
}

// setRedirect lets the rule answer every request with a redirect. address begins with the host; the scheme stays.
func (r *ruleBuilder) setRedirect(status int, address ...model.TemplatePart) {
	location := append(model.Template{variablePart("scheme"), literalPart("://")}, address...)
	r.Policy = &model.RoutePolicy{
		HTTPSRedirect:  model.RedirectNever,
		StaticResponse: &model.StaticResponse{Status: status, Location: location},
	}
	r.ResponseBlocksAccess = false
	r.Backends = nil
	r.ErrorPool = nil
}

func literalPart(s string) model.TemplatePart     { return model.TemplatePart{Literal: s} }
func variablePart(name string) model.TemplatePart { return model.TemplatePart{Variable: name} }

// editPolicy gives the rule a changed copy of its policy, which it shares with its Ingress.
func (r *ruleBuilder) editPolicy(change func(*model.RoutePolicy)) {
	policy := *r.Policy
	change(&policy)
	r.Policy = &policy
}

// build returns the rule for the table, with the parts that follow from its path and its policy.
func (r *ruleBuilder) build(host string) *table.Rule {
	out := r.Rule
	out.Host = host
	asRoot := r.Default && isFromNginx(r.ingress) && host != "" // ingress-nginx makes the path "/" of it
	if (r.Type == model.PathRegex || asRoot) && rewritesPath(r.Policy.Rewrite, cmp.Or(r.OriginalPath, "/")) {
		out.Rewrite = r.Policy.Rewrite
	}

	switch a := r.Policy.Affinity; {
	case a == nil:
	case a.Path != "":
		out.CookiePath = a.Path
	case r.Type == model.PathRegex || r.Default:
		out.CookiePath = "/"
	default:
		out.CookiePath = r.OriginalPath
	}

	if c := r.ingress.ProxyConfig(); c != nil {
		out.HeaderBlocks = c.BlockedHeaders
		out.Controller = c
	}
	return &out
}

// rewritesPath reports whether a path is rewritten. As in ingress-nginx, it is not if the target is the path itself.
func rewritesPath(target model.Template, path string) bool {
	return len(target) > 0 && (len(target) > 1 || target[0].Variable != "" || target[0].Literal != path)
}
