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

// place is where a directive stands.
type place uint8

const (
	inHTTP place = iota
	inServer
	inServerIf
	inRule     // the location of a path of an Ingress
	inLocation // a location of a snippet
	inIf       // within either kind of location
	inAuth     // the location that asks the server of auth-url
	inAuthIf
)

// compiled is a snippet with the settings that have a field outside of model.Snippet.
type compiled struct {
	*model.Snippet            // nil if it has no text
	proxyHeaders, grpcHeaders []model.Header
	connect, read, send       time.Duration
	maxBody                   *int64
	listsAddresses            bool
	buffering                 string
	errorRedirects            map[int]*model.StaticResponse
	satisfy                   string
	maps                      map[string]*model.VariableMap
	upstreams                 []string
}

// compiler compiles one snippet.
type compiler struct {
	compiled
	r                       *reader
	name                    string // of the annotation or key
	needless, lacking       []string
	regexSize, backtracking int
	steps                   int
	passes                  []*model.ProxyPass
}

// maxSteps bounds the work for a request: the steps, locations, headers and address rules of a snippet.
const maxSteps = 2000

var errUnknown = errors.New("it is not supported")

// compile reads the snippet in an annotation. If all its requests must be refused, Closed is the bare reason.
func (r *reader) compile(name string, at place) compiled {
	text := r.text(name)
	if text == "" {
		return compiled{}
	}

	all, err := nginxconf.Parse(text)
	if err != nil {
		return compiled{Snippet: &model.Snippet{FailClosedReason: err.Error()}}
	}

	c := compiler{r: r, name: name}
	c.Snippet = c.block(all, at)
	c.Raw = text
	c.ProxyPasses = c.passes
	if c.steps > maxSteps {
		return compiled{Snippet: &model.Snippet{FailClosedReason: fmt.Sprintf("it has more than %d directives", maxSteps)}}
	}

	list := func(names []string) string {
		slices.Sort(names)
		return fmt.Sprintf("%.500s", strings.Join(slices.Compact(names), ", "))
	}
	if len(c.lacking) > 0 {
		r.problem(name, "these directives have no effect: %s", list(c.lacking))
	}
	if len(c.passes) > 0 { // they inherit it
		c.needless = slices.DeleteFunc(c.needless, func(d string) bool { return strings.HasPrefix(d, "proxy_set_header") })
	}
	if len(c.needless) > 0 {
		r.hint(name, "these directives are not needed: %s", list(c.needless))
	}
	return c.compiled
}

// block compiles directives. One that is not known may protect, so it closes the block.
func (c *compiler) block(all []nginxconf.Directive, at place) *model.Snippet {
	s := new(model.Snippet)
	all, err := c.pass(s, all, at)
	if err != nil {
		s.FailClosedReason = fmt.Sprintf("minato cannot follow its directive proxy_pass: %.200s", err)
	}

	for _, d := range all {
		if c.steps > maxSteps { // compile refuses the whole snippet
			break
		}

		ignored := len(c.needless) + len(c.lacking)
		switch err := c.directive(s, d, at); {
		case errors.Is(err, errUnknown):
			s.FailClosedReason = cmp.Or(s.FailClosedReason,
				fmt.Sprintf("minato does not support its directive %.50s here", d.Name))
		case err != nil:
			s.FailClosedReason = cmp.Or(s.FailClosedReason,
				fmt.Sprintf("minato cannot read its directive %.50s: %.200s", d.Name, err))
		}

		if d.HasBlock || (d.Name != "expires" && ignored == len(c.needless)+len(c.lacking)) {
			c.steps++
		}
	}
	return s
}

// inner compiles the block of a location or a condition.
func (c *compiler) inner(all []nginxconf.Directive, at place, written string) *model.Snippet {
	passes := len(c.passes)
	s := c.block(all, at)
	if s.ProxyPass != nil && s.ProxyPass.Path != "" && strings.HasPrefix(written, "location ~") {
		s.FailClosedReason = "its proxy_pass cannot have a path beside a regular expression"
	}
	if s.FailClosedReason == "" {
		return s
	}

	c.passes = c.passes[:passes]
	whose := "annotation " + AnnotationPrefix + c.name
	if c.r.configMap != "" {
		whose = "key " + c.name + " of " + c.r.configMap
	}

	return &model.Snippet{FailClosedReason: fmt.Sprintf("requests for %q in %s get error 503, because %s; remove it if "+
		"everybody may have access", written, whose, s.FailClosedReason)}
}

func (c *compiler) directive(s *model.Snippet, d nginxconf.Directive, at place) error {
	var err error
	switch {
	case d.Name == "location" && d.HasBlock && (at == inServer || at == inRule || at == inLocation):
		err = c.location(s, d)
	case d.Name == "if" && d.HasBlock && at != inHTTP:
		err = c.condition(s, d, at)
	case (d.Name == "map" || d.Name == "geo") && at == inHTTP:
		if c.variableMap(d) != nil { // the directives that use its variable are closed
			c.lacking = append(c.lacking, d.Name)
		}
		return nil
	case setsAuthVariable(d) && (at == inRule || at == inAuth), at == inRule && passesCookie(d):
		return nil
	case d.Name == "upstream" && at == inHTTP:
		c.upstreams = append(c.upstreams, strings.ToLower(strings.Join(d.Args, " ")))
		err = errUnknown
	case d.HasBlock:
		err = errUnknown
	case at != inHTTP && slices.Contains([]string{"set", "rewrite", "return", "break"}, d.Name):
		return c.step(s, d, at)
	default:
		err = c.setting(s, d, at)
	}

	switch {
	case err == nil:
	case tunes(d):
		c.needless = append(c.needless, d.Name)
	case lacking(d), d.HasBlock && harmless([]nginxconf.Directive{d}):
		c.lacking = append(c.lacking, d.Name)
	default:
		return err
	}
	return nil
}

// expression compiles a regular expression, within the limits for one snippet.
func (c *compiler) expression(written string, anyCase bool) (*pcre.Regexp, error) {
	c.regexSize += regexsize.Estimate(written)
	if c.regexSize > regexsize.Max/5 {
		return nil, errors.New("its regular expressions are too large")
	}
	if anyCase {
		written = "(?i)" + written
	}

	e, err := pcre.Compile(written)
	if err == nil && e.Backtracks() {
		c.backtracking++
		if c.backtracking > pcre.MaxBacktracking {
			return nil, errors.New("too many regular expressions need backtracking")
		}
	}
	return e, err
}

// locationHead matches the modifier and the path of a location. nginx needs no space between them.
var locationHead = regexp.MustCompile(`(?s)^(=|\^~|~\*|~|) ?(.+)$`)

func (c *compiler) location(s *model.Snippet, d nginxconf.Directive) error {
	m := locationHead.FindStringSubmatch(strings.Join(d.Args, " "))
	switch {
	case m == nil || (len(d.Args) == 2 && d.Args[0] != m[1]):
		return errors.New("it needs a path")
	case m[1] == "" && strings.HasPrefix(m[2], "@"): // only directives that minato lacks lead there
		c.lacking = append(c.lacking, "location "+m[2])
		return nil
	case c.r.class == nil && c.r.configMap == "" && harmless([]nginxconf.Directive{d}):
		return errUnknown // its requests go to the backends; nginx would look for files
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
		pattern, err := c.expression(m[2], m[1] == "~*")
		if err != nil {
			return err
		}
		l.Type = model.PathRegex
		l.Pattern = pattern
	}

	body := slices.DeleteFunc(slices.Clone(d.Block), func(d nginxconf.Directive) bool { return d.Name == "internal" })
	l.Internal, l.Snippet = len(body) < len(d.Block), c.inner(body, inLocation, l.Raw)
	s.Locations = append(s.Locations, l)
	return nil
}

func (c *compiler) condition(s *model.Snippet, d nginxconf.Directive, at place) error {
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

	subject, err := c.text(words[0], at)
	if err != nil {
		return err
	}

	out := &model.SnippetIf{Variable: subject[0].Variable, Raw: conditionText(words)}
	if len(words) == 3 {
		var operator string
		switch operator, out.Negated = strings.CutPrefix(words[1], "!"); operator {
		case "=":
			out.HasValue = true
			out.Value, err = c.text(words[2], at)
		case "~", "~*":
			out.Pattern, err = c.expression(words[2], operator == "~*")
		default:
			err = errors.New("its condition has no known operator")
		}
	}

	body, allowed := map[place]place{inServer: inServerIf, inRule: inIf, inLocation: inIf, inAuth: inAuthIf}[at]
	if err != nil || !allowed {
		return cmp.Or(err, errUnknown)
	}

	out.Then = c.inner(d.Block, body, out.Raw)
	s.Steps = append(s.Steps, model.SnippetStep{If: out})
	return nil
}

// requestPart matches the start of a variable that has the name of a header, a cookie or an argument after it.
var requestPart = regexp.MustCompile(`^(http|cookie|arg)_`)

// conditionText returns a condition for people. Snippets often compare a header with an API key.
func conditionText(words []string) string {
	text := words[0]
	if len(words) == 3 {
		name := requestPart.ReplaceAllString(variableName(words[0]), "")
		text += " " + words[1] + " " + redact.Value(name, words[2])
	}
	return fmt.Sprintf("if (%.200s)", text)
}

// text reads the text of a step. In nginx, the question to the server of auth-url has a path and a query of its own.
func (c *compiler) text(written string, at place) (model.Template, error) {
	t, err := c.r.parse(written)
	for _, part := range t {
		if at >= inAuth && ofQuestion.MatchString(part.Variable) {
			return nil, fmt.Errorf("variable $%s is not known here", part.Variable)
		}
	}
	return t, err
}

var ofQuestion = regexp.MustCompile(`^(uri|document_uri|args|query_string|is_args|arg_.*)$`)
