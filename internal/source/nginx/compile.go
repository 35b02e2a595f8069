package nginx

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
	"minato/internal/text/pcre"
	"minato/internal/text/redact"
	"minato/internal/text/regexsize"
)

// blockContext is the kind of nginx block that contains a directive.
type blockContext uint8

const (
	contextHTTP blockContext = iota
	contextServer
	contextServerIf        // an "if" block directly in a server block
	contextIngressPath     // the location that ingress-nginx generates for an Ingress path
	contextSnippetLocation // a location that a snippet declares
	contextLocationIf      // an "if" block inside one of the two kinds of location above
	contextAuth            // the location that sends the subrequest to the auth server
	contextAuthIf          // an "if" block in contextAuth
)

// isAuth reports whether the context is the location for the auth subrequest, or a block within it.
func (ctx blockContext) isAuth() bool {
	return ctx >= contextAuth
}

// compiledSnippet is a model.Snippet plus the directives that model.Snippet has no field for, such as timeouts.
type compiledSnippet struct {
	*model.Snippet                           // nil if the snippet is empty
	proxyHeaders, grpcHeaders                []model.Header
	connectTimeout, readTimeout, sendTimeout time.Duration
	maxBodyBytes                             *int64
	hasAddressRules                          bool // an allow or deny directive names an IP range
	requestBuffering                         string
	errorRedirects                           map[int]*model.StaticResponse
	satisfyMode                              string
	variableMaps                             map[string]*model.VariableMap
	upstreamNames                            []string
}

// compiler holds the state for compiling one snippet.
type compiler struct {
	compiledSnippet
	reader                 *reader
	snippetName            string   // the annotation or ConfigMap key that holds the snippet
	unneededDirectives     []string // skipped directives that make no difference in minato
	unsupportedDirectives  []string // skipped directives whose absence users may notice
	regexSize              int
	regexExpansion         int
	numBacktrackingRegexes int
	numDirectives          int
	proxyPasses            []*model.ProxyPass
}

// maxSnippetDirectives limits the directives in a snippet, to bound the work per request.
const maxSnippetDirectives = 2000

var errUnsupported = errors.New("it is not supported")

// compileSnippet compiles the snippet in an annotation or ConfigMap key. If the snippet cannot be applied safely, the
// result has a FailClosedReason. The caller adds the annotation's name to that reason.
func (r *reader) compileSnippet(name string, ctx blockContext) compiledSnippet {
	text := r.getString(name)
	if text == "" {
		return compiledSnippet{}
	}

	directives, err := nginxconf.Parse(text)
	if err != nil {
		return compiledSnippet{Snippet: &model.Snippet{FailClosedReason: err.Error()}}
	}

	c := compiler{reader: r, snippetName: name}
	c.Snippet = c.compileBlock(directives, ctx)
	c.Raw = text
	c.ProxyPasses = c.proxyPasses
	if c.numDirectives > maxSnippetDirectives {
		reason := fmt.Sprintf("it has more than %d directives", maxSnippetDirectives)
		return compiledSnippet{Snippet: &model.Snippet{FailClosedReason: reason}}
	}

	c.reportSkippedDirectives()
	return c.compiledSnippet
}

func (c *compiler) reportSkippedDirectives() {
	formatNames := func(names []string) string {
		slices.Sort(names)
		return fmt.Sprintf("%.500s", strings.Join(slices.Compact(names), ", "))
	}

	if len(c.unsupportedDirectives) > 0 {
		c.reader.reportProblem(c.snippetName, "these directives have no effect: %s", formatNames(c.unsupportedDirectives))
	}

	// If the snippet has a proxy_pass, proxy_set_header applies to its requests. So do not report proxy_set_header as
	// unneeded.
	if len(c.proxyPasses) > 0 {
		c.unneededDirectives = slices.DeleteFunc(c.unneededDirectives, func(name string) bool {
			return strings.HasPrefix(name, "proxy_set_header")
		})
	}
	if len(c.unneededDirectives) > 0 {
		c.reader.reportHint(c.snippetName, "these directives are not needed: %s", formatNames(c.unneededDirectives))
	}
}

// compileBlock compiles the directives of one block. An unknown directive may restrict access, so it makes the block
// fail closed.
func (c *compiler) compileBlock(directives []nginxconf.Directive, ctx blockContext) *model.Snippet {
	block := new(model.Snippet)
	// Compile proxy_pass first, because it consumes the directives that configure it.
	directives, err := c.compileProxyPass(block, directives, ctx)
	if err != nil {
		block.FailClosedReason = fmt.Sprintf("minato cannot follow its directive proxy_pass: %.200s", err)
	}

	for _, d := range directives {
		if c.numDirectives > maxSnippetDirectives { // stop early; compileSnippet will reject the whole snippet
			break
		}

		numSkipped := len(c.unneededDirectives) + len(c.unsupportedDirectives)
		err := c.compileDirective(block, d, ctx)
		switch {
		case errors.Is(err, errUnsupported):
			block.FailClosedReason = cmp.Or(block.FailClosedReason,
				fmt.Sprintf("minato does not support its directive %.50s here", d.Name))
		case err != nil:
			block.FailClosedReason = cmp.Or(block.FailClosedReason,
				fmt.Sprintf("minato cannot read its directive %.50s: %.200s", d.Name, err))
		}

		// Count the directive towards maxSnippetDirectives. A block always counts. Any other directive counts unless it was
		// skipped or is "expires".
		skipped := len(c.unneededDirectives)+len(c.unsupportedDirectives) != numSkipped
		if d.HasBlock || (d.Name != "expires" && !skipped) {
			c.numDirectives++
		}
	}
	return block
}

// compileNestedBlock compiles the body of a location or "if" block. header is the block's first line, such as "location
// /api". If the body cannot be compiled, only the requests that enter this block fail closed.
func (c *compiler) compileNestedBlock(directives []nginxconf.Directive, ctx blockContext,
	header string) *model.Snippet {
	numProxyPasses := len(c.proxyPasses)
	block := c.compileBlock(directives, ctx)
	// As in nginx, a regex location ("location ~") does not allow a proxy_pass URL with a path.
	if block.ProxyPass != nil && block.ProxyPass.Path != "" && strings.HasPrefix(header, "location ~") {
		block.FailClosedReason = "its proxy_pass cannot have a path beside a regular expression"
	}
	if block.FailClosedReason == "" {
		return block
	}

	c.proxyPasses = c.proxyPasses[:numProxyPasses] // discard the proxy_pass targets of the failed block

	source := "annotation " + AnnotationPrefix + c.snippetName
	if c.reader.configMapTitle != "" {
		source = "key " + c.snippetName + " of " + c.reader.configMapTitle
	}
	reason := fmt.Sprintf("requests for %q in %s get error 503, because %s; remove it if "+
		"everybody may have access", header, source, block.FailClosedReason)
	return &model.Snippet{FailClosedReason: reason}
}

// compileDirective compiles one directive into block. It returns an error if the directive cannot be compiled and is
// not safe to skip.
func (c *compiler) compileDirective(block *model.Snippet, d nginxconf.Directive, ctx blockContext) error {
	var err error
	switch {
	case d.Name == "location" && d.HasBlock &&
		(ctx == contextServer || ctx == contextIngressPath || ctx == contextSnippetLocation):
		err = c.compileLocation(block, d)
	case d.Name == "if" && d.HasBlock && ctx != contextHTTP:
		err = c.compileIf(block, d, ctx)
	case (d.Name == "map" || d.Name == "geo") && ctx == contextHTTP:
		// It is safe to skip an invalid map. Its variable stays undefined, so directives that use the variable fail closed.
		if err := c.compileVariableMap(d); err != nil {
			c.unsupportedDirectives = append(c.unsupportedDirectives, d.Name)
		}
		return nil
	case setsAuthVariable(d) && (ctx == contextIngressPath || ctx == contextAuth):
		return nil // handled by collectSnippetVariables
	// Skip oauth2-proxy's Lua script for cookies, because minato already forwards all cookies from the auth server.
	case ctx == contextIngressPath && isOAuth2ProxyCookieScript(d):
		return nil
	// Upstream blocks are not supported. Remember the name, so that checkProxyPass can reject references to it.
	case d.Name == "upstream" && ctx == contextHTTP:
		c.upstreamNames = append(c.upstreamNames, strings.ToLower(strings.Join(d.Args, " ")))
		err = errUnsupported
	case d.HasBlock:
		err = errUnsupported
	case ctx != contextHTTP && slices.Contains([]string{"set", "rewrite", "return", "break"}, d.Name):
		return c.compileStep(block, d, ctx)
	default:
		err = c.compileSetting(block, d, ctx)
	}
	if err == nil {
		return nil
	}

	// The directive could not be compiled. Skip it if that is safe.
	switch {
	case isUnneededDirective(d):
		c.unneededDirectives = append(c.unneededDirectives, d.Name)
	case c.reader.takenOverClass == nil && !c.reader.isConfigMap() && (d.Name == "limit_req" || d.Name == "limit_conn"):
		return err
	case isIgnorableDirective(d), d.HasBlock && neverRestrictAccess([]nginxconf.Directive{d}):
		c.unsupportedDirectives = append(c.unsupportedDirectives, d.Name)
	default:
		return err
	}
	return nil
}

var errRegexTooLarge = errors.New("its regular expressions are too large")

// compileAnnotationRegex compiles the only expression of an annotation, unless it expands too much.
func compileAnnotationRegex(expr string) (*regexp.Regexp, error) {
	if regexsize.Expansion(expr) > regexsize.MaxAnnotationExpansion {
		return nil, errRegexTooLarge
	}
	return regexp.Compile(expr)
}

// compileRegex compiles a PCRE expression. It enforces the snippet's limits on total size and on backtracking.
func (c *compiler) compileRegex(expr string, ignoreCase bool) (*pcre.Regexp, error) {
	c.regexSize += regexsize.Estimate(expr)
	c.regexExpansion += regexsize.Expansion(expr)
	if c.regexSize > regexsize.MaxPerObject/5 || c.regexExpansion > regexsize.MaxAnnotationExpansion {
		return nil, errRegexTooLarge
	}

	if ignoreCase {
		expr = "(?i)" + expr
	}
	regex, err := pcre.Compile(expr)
	if err == nil && regex.Backtracks() {
		c.numBacktrackingRegexes++
		if c.numBacktrackingRegexes > pcre.MaxBacktrackingExpressions {
			return nil, errors.New("too many regular expressions need backtracking")
		}
	}
	return regex, err
}

// locationArgsPattern matches the modifier and the path of a location. nginx needs no space between them.
var locationArgsPattern = regexp.MustCompile(`(?s)^(=|\^~|~\*|~|) ?(.+)$`)

func (c *compiler) compileLocation(block *model.Snippet, d nginxconf.Directive) error {
	args := strings.Join(d.Args, " ")
	match := locationArgsPattern.FindStringSubmatch(args)
	// With two arguments, the first one must be the modifier.
	if match == nil || (len(d.Args) == 2 && d.Args[0] != match[1]) {
		return errors.New("it needs a path")
	}

	modifier, path := match[1], match[2]
	if modifier == "" && strings.HasPrefix(path, "@") { // minato supports no directive that jumps to "location @name"
		c.unsupportedDirectives = append(c.unsupportedDirectives, "location "+path)
		return nil
	}

	// Unless the class was taken over from ingress-nginx, skip a location that does not restrict access. Its requests then
	// go to the backends, where nginx would look for static files. compileDirective treats the error as "skip".
	isOwnClass := c.reader.takenOverClass == nil && c.reader.configMapTitle == ""
	if isOwnClass && neverRestrictAccess([]nginxconf.Directive{d}) {
		return errUnsupported
	}

	location := model.SnippetLocation{
		Type:                model.PathStringPrefix,
		Path:                path,
		SkipsRegexLocations: modifier == "^~",
		Raw:                 fmt.Sprintf("location %.200s", args),
	}
	if modifier == "=" {
		location.Type = model.PathExact
	} else if strings.HasPrefix(modifier, "~") {
		ignoreCase := modifier == "~*"
		pattern, err := c.compileRegex(path, ignoreCase)
		if err != nil {
			return err
		}
		location.Type = model.PathRegex
		location.Pattern = pattern
	}

	// The directive "internal" is a flag of the location, so take it out of the body.
	body := slices.DeleteFunc(slices.Clone(d.Block), func(d nginxconf.Directive) bool { return d.Name == "internal" })
	location.Internal = len(body) < len(d.Block)
	location.Snippet = c.compileNestedBlock(body, contextSnippetLocation, location.Raw)
	block.Locations = append(block.Locations, location)
	return nil
}

func (c *compiler) compileIf(block *model.Snippet, d nginxconf.Directive, ctx blockContext) error {
	words, err := splitCondition(d.Args)
	if err != nil {
		return err
	}
	// words[0] is a single variable, so subject has exactly one part.
	subject, err := c.compileTemplate(words[0], ctx)
	if err != nil {
		return err
	}

	step := &model.SnippetIf{Variable: subject[0].Variable, Raw: formatCondition(words)}
	if len(words) == 3 { // the condition is VARIABLE OPERATOR VALUE
		operator, negated := strings.CutPrefix(words[1], "!")
		step.Negated = negated
		switch operator {
		case "=":
			step.HasValue = true
			step.Value, err = c.compileTemplate(words[2], ctx)
		case "~", "~*":
			ignoreCase := operator == "~*"
			step.Pattern, err = c.compileRegex(words[2], ignoreCase)
		default:
			err = errors.New("its condition has no known operator")
		}
		if err != nil {
			return err
		}
	}

	var bodyCtx blockContext
	switch ctx {
	case contextServer:
		bodyCtx = contextServerIf
	case contextIngressPath, contextSnippetLocation:
		bodyCtx = contextLocationIf
	case contextAuth:
		bodyCtx = contextAuthIf
	default:
		return errUnsupported // "if" blocks cannot be nested
	}

	step.Then = c.compileNestedBlock(d.Block, bodyCtx, step.Raw)
	block.Steps = append(block.Steps, model.SnippetStep{If: step})
	return nil
}

// splitCondition strips the parentheses from the arguments of an "if" directive. The result is either a variable alone,
// or a variable, an operator and a value.
func splitCondition(args []string) ([]string, error) {
	words := slices.Clone(args)
	last := len(words) - 1
	if last < 0 || !strings.HasPrefix(words[0], "(") || !strings.HasSuffix(words[last], ")") {
		return nil, errors.New("its condition needs parentheses")
	}

	// A parenthesis may be attached to a word, as in "($a)", or stand alone, as in "( $a )". Remove it in both cases.
	words[last] = strings.TrimSuffix(words[last], ")")
	if words[last] == "" {
		words = words[:last]
	}
	words[0] = words[0][1:]
	if words[0] == "" {
		words = words[1:]
	}

	if (len(words) != 1 && len(words) != 3) || variableName(words[0]) == "" {
		return nil, errors.New("its condition must begin with a variable")
	}
	return words, nil
}

// requestVariablePrefix matches the prefix of the variables for a request header, cookie or query parameter.
var requestVariablePrefix = regexp.MustCompile(`^(http|cookie|arg)_`)

// formatCondition formats an "if" condition for display. It redacts sensitive values, because snippets often compare a
// header with an API key.
func formatCondition(words []string) string {
	text := words[0]
	if len(words) == 3 {
		name := requestVariablePrefix.ReplaceAllString(variableName(words[0]), "")
		text += " " + words[1] + " " + redact.Value(name, words[2])
	}
	return fmt.Sprintf("if (%.200s)", text)
}

// compileTemplate parses a string with variables in a "set" or "if" directive. An auth-snippet may not use variables
// such as $uri and $args, because nginx would fill them from the auth subrequest, not from the client's request.
func (c *compiler) compileTemplate(text string, ctx blockContext) (model.Template, error) {
	template, err := c.reader.parseTemplate(text)
	for _, part := range template {
		if ctx.isAuth() && subrequestVariablePattern.MatchString(part.Variable) {
			return nil, fmt.Errorf("variable $%s is not known here", part.Variable)
		}
	}
	return template, err
}

// subrequestVariablePattern matches the variables for the path and the query, which differ in an nginx subrequest.
var subrequestVariablePattern = regexp.MustCompile(`^(uri|document_uri|args|query_string|is_args|arg_.*)$`)
