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

// blockContext is where a directive stands.
type blockContext uint8

const (
	contextHTTP blockContext = iota
	contextServer
	contextServerIf
	contextPath       // the location of a path of an Ingress
	contextLocation   // a location of a snippet
	contextLocationIf // within either kind of location
	contextAuth       // the location that asks the server of auth-url
	contextAuthIf
)

// compiledSnippet is a snippet with the settings that have a field outside of model.Snippet.
type compiledSnippet struct {
	*model.Snippet                           // nil if it has no text
	proxyHeaders, grpcHeaders                []model.Header
	connectTimeout, readTimeout, sendTimeout time.Duration
	maxBody                                  *int64
	hasAddressRules                          bool
	requestBuffering                         string
	errorRedirects                           map[int]*model.StaticResponse
	satisfy                                  string
	variableMaps                             map[string]*model.VariableMap
	upstreams                                []string
}

// compiler compiles one snippet.
type compiler struct {
	compiledSnippet
	reader                     *reader
	name                       string // of the annotation or key
	unneeded, unsupported      []string
	regexSize, numBacktracking int
	numSteps                   int
	proxyPasses                []*model.ProxyPass
}

// maxSteps bounds the work for a request: the steps, locations, headers and address rules of a snippet.
const maxSteps = 2000

var errUnsupported = errors.New("it is not supported")

// compileSnippet reads the snippet in an annotation. If all its requests must be refused, Closed is the bare reason.
func (r *reader) compileSnippet(name string, at blockContext) compiledSnippet {
	text := r.getString(name)
	if text == "" {
		return compiledSnippet{}
	}

	all, err := nginxconf.Parse(text)
	if err != nil {
		return compiledSnippet{Snippet: &model.Snippet{FailClosedReason: err.Error()}}
	}

	c := compiler{reader: r, name: name}
	c.Snippet = c.compileBlock(all, at)
	c.Raw = text
	c.ProxyPasses = c.proxyPasses
	if c.numSteps > maxSteps {
		return compiledSnippet{Snippet: &model.Snippet{FailClosedReason: fmt.Sprintf("it has more than %d directives", maxSteps)}}
	}

	list := func(names []string) string {
		slices.Sort(names)
		return fmt.Sprintf("%.500s", strings.Join(slices.Compact(names), ", "))
	}
	if len(c.unsupported) > 0 {
		r.reportProblem(name, "these directives have no effect: %s", list(c.unsupported))
	}
	if len(c.proxyPasses) > 0 { // they inherit it
		c.unneeded = slices.DeleteFunc(c.unneeded, func(d string) bool { return strings.HasPrefix(d, "proxy_set_header") })
	}
	if len(c.unneeded) > 0 {
		r.reportHint(name, "these directives are not needed: %s", list(c.unneeded))
	}
	return c.compiledSnippet
}

// compileBlock compiles directives. One that is not known may protect, so it closes the block.
func (c *compiler) compileBlock(all []nginxconf.Directive, at blockContext) *model.Snippet {
	s := new(model.Snippet)
	all, err := c.compileProxyPass(s, all, at)
	if err != nil {
		s.FailClosedReason = fmt.Sprintf("minato cannot follow its directive proxy_pass: %.200s", err)
	}

	for _, d := range all {
		if c.numSteps > maxSteps { // compile refuses the whole snippet
			break
		}

		ignored := len(c.unneeded) + len(c.unsupported)
		switch err := c.compileDirective(s, d, at); {
		case errors.Is(err, errUnsupported):
			s.FailClosedReason = cmp.Or(s.FailClosedReason,
				fmt.Sprintf("minato does not support its directive %.50s here", d.Name))
		case err != nil:
			s.FailClosedReason = cmp.Or(s.FailClosedReason,
				fmt.Sprintf("minato cannot read its directive %.50s: %.200s", d.Name, err))
		}

		if d.HasBlock || (d.Name != "expires" && ignored == len(c.unneeded)+len(c.unsupported)) {
			c.numSteps++
		}
	}
	return s
}

// compileNestedBlock compiles the block of a location or a condition.
func (c *compiler) compileNestedBlock(all []nginxconf.Directive, at blockContext, written string) *model.Snippet {
	passes := len(c.proxyPasses)
	s := c.compileBlock(all, at)
	if s.ProxyPass != nil && s.ProxyPass.Path != "" && strings.HasPrefix(written, "location ~") {
		s.FailClosedReason = "its proxy_pass cannot have a path beside a regular expression"
	}
	if s.FailClosedReason == "" {
		return s
	}

	c.proxyPasses = c.proxyPasses[:passes]
	whose := "annotation " + AnnotationPrefix + c.name
	if c.reader.configMapTitle != "" {
		whose = "key " + c.name + " of " + c.reader.configMapTitle
	}

	return &model.Snippet{FailClosedReason: fmt.Sprintf("requests for %q in %s get error 503, because %s; remove it if "+
		"everybody may have access", written, whose, s.FailClosedReason)}
}

func (c *compiler) compileDirective(s *model.Snippet, d nginxconf.Directive, at blockContext) error {
	var err error
	switch {
	case d.Name == "location" && d.HasBlock && (at == contextServer || at == contextPath || at == contextLocation):
		err = c.compileLocation(s, d)
	case d.Name == "if" && d.HasBlock && at != contextHTTP:
		err = c.compileIf(s, d, at)
	case (d.Name == "map" || d.Name == "geo") && at == contextHTTP:
		if c.compileVariableMap(d) != nil { // the directives that use its variable are closed
			c.unsupported = append(c.unsupported, d.Name)
		}
		return nil
	case setsAuthVariable(d) && (at == contextPath || at == contextAuth), at == contextPath && isOAuth2ProxyCookieScript(d):
		return nil
	case d.Name == "upstream" && at == contextHTTP:
		c.upstreams = append(c.upstreams, strings.ToLower(strings.Join(d.Args, " ")))
		err = errUnsupported
	case d.HasBlock:
		err = errUnsupported
	case at != contextHTTP && slices.Contains([]string{"set", "rewrite", "return", "break"}, d.Name):
		return c.compileStep(s, d, at)
	default:
		err = c.compileSetting(s, d, at)
	}

	switch {
	case err == nil:
	case isUnneeded(d):
		c.unneeded = append(c.unneeded, d.Name)
	case isIgnorable(d), d.HasBlock && areHarmless([]nginxconf.Directive{d}):
		c.unsupported = append(c.unsupported, d.Name)
	default:
		return err
	}
	return nil
}

// compileRegex compiles a regular expression, within the limits for one snippet.
func (c *compiler) compileRegex(written string, anyCase bool) (*pcre.Regexp, error) {
	c.regexSize += regexsize.Estimate(written)
	if c.regexSize > regexsize.Max/5 {
		return nil, errors.New("its regular expressions are too large")
	}
	if anyCase {
		written = "(?i)" + written
	}

	e, err := pcre.Compile(written)
	if err == nil && e.Backtracks() {
		c.numBacktracking++
		if c.numBacktracking > pcre.MaxBacktracking {
			return nil, errors.New("too many regular expressions need backtracking")
		}
	}
	return e, err
}

// locationArgsPattern matches the modifier and the path of a location. nginx needs no space between them.
var locationArgsPattern = regexp.MustCompile(`(?s)^(=|\^~|~\*|~|) ?(.+)$`)

func (c *compiler) compileLocation(s *model.Snippet, d nginxconf.Directive) error {
	m := locationArgsPattern.FindStringSubmatch(strings.Join(d.Args, " "))
	switch {
	case m == nil || (len(d.Args) == 2 && d.Args[0] != m[1]):
		return errors.New("it needs a path")
	case m[1] == "" && strings.HasPrefix(m[2], "@"): // only directives that minato lacks lead there
		c.unsupported = append(c.unsupported, "location "+m[2])
		return nil
	case c.reader.class == nil && c.reader.configMapTitle == "" && areHarmless([]nginxconf.Directive{d}):
		return errUnsupported // its requests go to the backends; nginx would look for files
	}

	l := model.SnippetLocation{
		Type:    model.PathStringPrefix,
		Path:    m[2],
		NoRegex: m[1] == "^~",
		Raw:     fmt.Sprintf("location %.200s", strings.Join(d.Args, " ")),
	}
	if m[1] == "=" {
		l.Type = model.PathExact
	} else if strings.HasPrefix(m[1], "~") {
		pattern, err := c.compileRegex(m[2], m[1] == "~*")
		if err != nil {
			return err
		}
		l.Type = model.PathRegex
		l.Pattern = pattern
	}

	body := slices.DeleteFunc(slices.Clone(d.Block), func(d nginxconf.Directive) bool { return d.Name == "internal" })
	l.Internal, l.Snippet = len(body) < len(d.Block), c.compileNestedBlock(body, contextLocation, l.Raw)
	s.Locations = append(s.Locations, l)
	return nil
}

func (c *compiler) compileIf(s *model.Snippet, d nginxconf.Directive, at blockContext) error {
	words := slices.Clone(d.Args)
	last := len(d.Args) - 1
	if last < 0 || !strings.HasPrefix(words[0], "(") || !strings.HasSuffix(words[last], ")") {
		return errors.New("its condition needs parentheses")
	}

	words[last] = strings.TrimSuffix(words[last], ")")
	if words[last] == "" {
		words = words[:last]
	}

	words[0] = words[0][1:]
	if words[0] == "" {
		words = words[1:]
	}
	if (len(words) != 1 && len(words) != 3) || variableName(words[0]) == "" {
		return errors.New("its condition must begin with a variable")
	}

	subject, err := c.compileTemplate(words[0], at)
	if err != nil {
		return err
	}

	out := &model.SnippetIf{Variable: subject[0].Variable, Raw: formatCondition(words)}
	if len(words) == 3 {
		var operator string
		switch operator, out.Negated = strings.CutPrefix(words[1], "!"); operator {
		case "=":
			out.HasValue = true
			out.Value, err = c.compileTemplate(words[2], at)
		case "~", "~*":
			out.Pattern, err = c.compileRegex(words[2], operator == "~*")
		default:
			err = errors.New("its condition has no known operator")
		}
	}

	body, allowed := map[blockContext]blockContext{contextServer: contextServerIf, contextPath: contextLocationIf, contextLocation: contextLocationIf, contextAuth: contextAuthIf}[at]
	if err != nil || !allowed {
		return cmp.Or(err, errUnsupported)
	}

	out.Then = c.compileNestedBlock(d.Block, body, out.Raw)
	s.Steps = append(s.Steps, model.SnippetStep{If: out})
	return nil
}

// requestVariablePrefix matches the start of a variable that has the name of a header, a cookie or an argument after it.
var requestVariablePrefix = regexp.MustCompile(`^(http|cookie|arg)_`)

// formatCondition returns a condition for people. Snippets often compare a header with an API key.
func formatCondition(words []string) string {
	text := words[0]
	if len(words) == 3 {
		name := requestVariablePrefix.ReplaceAllString(variableName(words[0]), "")
		text += " " + words[1] + " " + redact.Value(name, words[2])
	}
	return fmt.Sprintf("if (%.200s)", text)
}

// compileTemplate reads the text of a step. In nginx, the question to the server of auth-url has a path and a query of its own.
func (c *compiler) compileTemplate(written string, at blockContext) (model.Template, error) {
	t, err := c.reader.parseTemplate(written)
	for _, part := range t {
		if at >= contextAuth && subrequestVariablePattern.MatchString(part.Variable) {
			return nil, fmt.Errorf("variable $%s is not known here", part.Variable)
		}
	}
	return t, err
}

var subrequestVariablePattern = regexp.MustCompile(`^(uri|document_uri|args|query_string|is_args|arg_.*)$`)
