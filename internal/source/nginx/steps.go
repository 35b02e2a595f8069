package nginx

import (
	"errors"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

var (
	errInvalidArguments = errors.New("its arguments are not valid")
	// redirectTargetPattern matches the targets that make a redirect of a rewrite or a return.
	redirectTargetPattern = regexp.MustCompile(`^(https?://|\$scheme)`)
)

// compileStep compiles a directive of nginx's rewrite module, other than "if".
func (c *compiler) compileStep(s *model.Snippet, d nginxconf.Directive, at blockContext) (err error) {
	var step model.SnippetStep
	switch {
	case d.Name == "return":
		step.Return, err = c.compileReturn(d.Args, at)
	case at >= contextAuth && d.Name != "set":
		err = errUnsupported
	case d.Name == "rewrite":
		step.Rewrite, err = c.compileRewrite(d.Args)
	case d.Name == "set":
		step.Set, err = c.compileSet(d.Args, at)
	case len(d.Args) > 0:
		err = errInvalidArguments
	}

	if err == nil {
		s.Steps = append(s.Steps, step)
	}
	return err
}

// compileReturn reads "return CODE", "return CODE TEXT", "return CODE ADDRESS" and "return ADDRESS".
func (c *compiler) compileReturn(words []string, at blockContext) (*model.StaticResponse, error) {
	if len(words) == 1 && redirectTargetPattern.MatchString(words[0]) {
		words = []string{"302", words[0]}
	}
	if len(words) == 0 || len(words) > 2 {
		return nil, errInvalidArguments
	}

	status, err := strconv.Atoi(words[0])
	if err != nil || status < http.StatusOK || status > 599 {
		return nil, errors.New("it has no status")
	}
	if at >= contextAuth && status >= http.StatusMultipleChoices && status != http.StatusForbidden {
		return nil, errUnsupported
	}

	a := &model.StaticResponse{Status: status}
	switch {
	case len(words) == 1:
	case slices.Contains([]int{301, 302, 303, 307, 308}, status):
		a.Location, err = c.reader.parseTemplate(toSingleLine(words[1]))
	default:
		a.Body, err = c.reader.parseTemplate(words[1])
	}
	return a, err
}

func (c *compiler) compileRewrite(words []string) (*model.SnippetRewrite, error) {
	if (len(words) != 2 && len(words) != 3) || words[1] == "" || toSingleLine(words[1]) != words[1] {
		return nil, errInvalidArguments
	}

	pattern, err := c.compileRegex(words[0], false)
	if err != nil {
		return nil, err
	}

	out := &model.SnippetRewrite{Pattern: pattern}
	target := words[1]
	if redirectTargetPattern.MatchString(target) {
		out.Status = http.StatusFound
	}

	switch strings.Join(words[2:], "") {
	case "":
	case "last":
		out.Last = true
	case "break":
		out.Break = true
	case "redirect":
		out.Status = http.StatusFound
	case "permanent":
		out.Status = http.StatusMovedPermanently
	default:
		return nil, errInvalidArguments
	}

	path, _, _ := strings.Cut(target, "?")
	if out.Path, err = c.reader.parseTemplate(path); err != nil {
		return nil, err
	}

	query, err := c.reader.parseTemplate(target[len(path):])
	if err != nil {
		return nil, err
	}

	out.Query = appendRequestQuery(append(model.Template{{}}, query...), target)
	return out, nil
}

// compileSet refuses the variables of the proxy, because access control reads them.
func (c *compiler) compileSet(words []string, at blockContext) (*model.SnippetSet, error) {
	if len(words) != 2 {
		return nil, errInvalidArguments
	}
	name := variableName(words[0])
	if own := c.reader.snippetVariables[name]; strings.HasPrefix(own, model.SetVariablePrefix) && name != "" {
		name = own
	} else if name != "args" || at >= contextAuth {
		return nil, errors.New("it cannot change " + words[0])
	}
	value, err := c.compileTemplate(toSingleLine(words[1]), at)
	return &model.SnippetSet{Variable: name, Value: value}, err
}

// compileVariableMap reads "map" and "geo". Their expressions must not backtrack, because a variable cannot fail.
func (c *compiler) compileVariableMap(d nginxconf.Directive) error {
	words := d.Args
	if d.Name == "geo" && len(words) == 1 {
		words = []string{"$remote_addr", words[0]}
	}
	if len(words) != 2 || variableName(words[1]) == "" {
		return errInvalidArguments
	}

	name := variableName(words[1])
	if _, has := c.reader.snippetVariables[name]; has || isKnownVariable(name) {
		return errInvalidArguments
	}

	c.reader.defineVariables(keysAsArguments(d.Block))
	source, err := c.reader.parseTemplate(words[0])
	if err != nil {
		return err
	}

	m := &model.VariableMap{Source: source, Exact: map[string]model.Template{}, Ranges: map[netip.Prefix]model.Template{}}
	for _, entry := range d.Block {
		if err := c.compileMapEntry(m, entry, d.Name == "geo"); err != nil {
			return err
		}
	}

	if c.variableMaps == nil {
		c.variableMaps = map[string]*model.VariableMap{}
	}

	c.variableMaps[model.MapVariablePrefix+name], c.reader.snippetVariables[name] = m, model.MapVariablePrefix+name
	return nil
}

func keysAsArguments(entries []nginxconf.Directive) (all []nginxconf.Directive) {
	for _, e := range entries {
		all = append(all, nginxconf.Directive{Args: []string{e.Name}})
	}
	return all
}

func (c *compiler) compileMapEntry(m *model.VariableMap, entry nginxconf.Directive, geo bool) error {
	key := entry.Name
	if key == "volatile" && len(entry.Args) == 0 {
		return nil
	}
	if len(entry.Args) != 1 || entry.HasBlock || key == "include" {
		return errInvalidArguments
	}

	result := model.Template{{Literal: toSingleLine(entry.Args[0])}}
	err := error(nil)
	if !geo {
		if result, err = c.reader.parseTemplate(result[0].Literal); err != nil {
			return err
		}
	}

	switch {
	case key == "default":
		m.Default = result
	case geo:
		ranges, err := ParseRanges(key)
		if err != nil {
			return err
		}
		m.Ranges[ranges[0]] = result
	case strings.HasPrefix(key, "~"):
		written, anyCase := strings.CutPrefix(key[1:], "*")
		e, err := c.compileRegex(written, anyCase)
		if err != nil || e.Backtracks() {
			return errInvalidArguments
		}
		m.Patterns = append(m.Patterns, model.MapPattern{Pattern: regexp.MustCompile(e.String()), Result: result})
	default:
		m.Exact[strings.ToLower(strings.TrimPrefix(key, `\`))] = result
	}
	return nil
}
