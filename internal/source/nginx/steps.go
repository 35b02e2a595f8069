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
	errArguments = errors.New("its arguments are not valid")
	// absolute matches the targets that make a redirect of a rewrite or a return.
	absolute = regexp.MustCompile(`^(https?://|\$scheme)`)
)

// step compiles a directive of nginx's rewrite module, other than "if".
func (c *compiler) step(s *model.Snippet, d nginxconf.Directive, at place) (err error) {
	var step model.SnippetStep
	switch {
	case d.Name == "return":
		step.Return, err = c.answer(d.Args, at)
	case at >= inAuth && d.Name != "set":
		err = errUnknown
	case d.Name == "rewrite":
		step.Rewrite, err = c.rewrite(d.Args)
	case d.Name == "set":
		step.Set, err = c.set(d.Args, at)
	case len(d.Args) > 0:
		err = errArguments
	}

	if err == nil {
		s.Steps = append(s.Steps, step)
	}
	return err
}

// answer reads "return CODE", "return CODE TEXT", "return CODE ADDRESS" and "return ADDRESS".
func (c *compiler) answer(words []string, at place) (*model.StaticResponse, error) {
	if len(words) == 1 && absolute.MatchString(words[0]) {
		words = []string{"302", words[0]}
	}
	if len(words) == 0 || len(words) > 2 {
		return nil, errArguments
	}

	status, err := strconv.Atoi(words[0])
	if err != nil || status < http.StatusOK || status > 599 {
		return nil, errors.New("it has no status")
	}
	if at >= inAuth && status >= http.StatusMultipleChoices && status != http.StatusForbidden {
		return nil, errUnknown
	}

	a := &model.StaticResponse{Status: status}
	switch {
	case len(words) == 1:
	case slices.Contains([]int{301, 302, 303, 307, 308}, status):
		a.Location, err = c.r.parse(oneLine(words[1]))
	default:
		a.Body, err = c.r.parse(words[1])
	}
	return a, err
}

func (c *compiler) rewrite(words []string) (*model.SnippetRewrite, error) {
	if (len(words) != 2 && len(words) != 3) || words[1] == "" || oneLine(words[1]) != words[1] {
		return nil, errArguments
	}

	pattern, err := c.expression(words[0], false)
	if err != nil {
		return nil, err
	}

	out := &model.SnippetRewrite{Pattern: pattern}
	target := words[1]
	if absolute.MatchString(target) {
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
		return nil, errArguments
	}

	path, _, _ := strings.Cut(target, "?")
	if out.Path, err = c.r.parse(path); err != nil {
		return nil, err
	}

	query, err := c.r.parse(target[len(path):])
	if err != nil {
		return nil, err
	}

	out.Query = withQuery(append(model.Template{{}}, query...), target)
	return out, nil
}

// set refuses the variables of the proxy, because access control reads them.
func (c *compiler) set(words []string, at place) (*model.SnippetSet, error) {
	if len(words) != 2 {
		return nil, errArguments
	}
	name := variableName(words[0])
	if own := c.r.authVariables[name]; strings.HasPrefix(own, model.SetVariablePrefix) && name != "" {
		name = own
	} else if name != "args" || at >= inAuth {
		return nil, errors.New("it cannot change " + words[0])
	}
	value, err := c.text(oneLine(words[1]), at)
	return &model.SnippetSet{Variable: name, Value: value}, err
}

// variableMap reads "map" and "geo". Their expressions must not backtrack, because a variable cannot fail.
func (c *compiler) variableMap(d nginxconf.Directive) error {
	words := d.Args
	if d.Name == "geo" && len(words) == 1 {
		words = []string{"$remote_addr", words[0]}
	}
	if len(words) != 2 || variableName(words[1]) == "" {
		return errArguments
	}

	name := variableName(words[1])
	if _, has := c.r.authVariables[name]; has || knownVariable(name) {
		return errArguments
	}

	c.r.defineVariables(namesAsArguments(d.Block))
	source, err := c.r.parse(words[0])
	if err != nil {
		return err
	}

	m := &model.VariableMap{Source: source, Exact: map[string]model.Template{}, Ranges: map[netip.Prefix]model.Template{}}
	for _, entry := range d.Block {
		if err := c.mapEntry(m, entry, d.Name == "geo"); err != nil {
			return err
		}
	}

	if c.maps == nil {
		c.maps = map[string]*model.VariableMap{}
	}

	c.maps[model.MapVariablePrefix+name], c.r.authVariables[name] = m, model.MapVariablePrefix+name
	return nil
}

func namesAsArguments(entries []nginxconf.Directive) (all []nginxconf.Directive) {
	for _, e := range entries {
		all = append(all, nginxconf.Directive{Args: []string{e.Name}})
	}
	return all
}

func (c *compiler) mapEntry(m *model.VariableMap, entry nginxconf.Directive, geo bool) error {
	key := entry.Name
	if key == "volatile" && len(entry.Args) == 0 {
		return nil
	}
	if len(entry.Args) != 1 || entry.HasBlock || key == "include" {
		return errArguments
	}

	result := model.Template{{Literal: oneLine(entry.Args[0])}}
	err := error(nil)
	if !geo {
		if result, err = c.r.parse(result[0].Literal); err != nil {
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
		e, err := c.expression(written, anyCase)
		if err != nil || e.Backtracks() {
			return errArguments
		}
		m.Patterns = append(m.Patterns, model.MapPattern{Pattern: regexp.MustCompile(e.String()), Result: result})
	default:
		m.Exact[strings.ToLower(strings.TrimPrefix(key, `\`))] = result
	}
	return nil
}
