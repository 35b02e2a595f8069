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
	// redirectTargetPattern matches the targets that turn a rewrite or return directive into a redirect.
	redirectTargetPattern = regexp.MustCompile(`^(https?://|\$scheme)`)
)

// compileStep compiles a return, rewrite, set or break directive, and adds it to the steps of block.
func (c *compiler) compileStep(block *model.Snippet, d nginxconf.Directive, ctx blockContext) error {
	var step model.SnippetStep // for "break", step stays empty
	var err error
	switch {
	case d.Name == "return":
		step.Return, err = c.compileReturn(d.Args, ctx)
	case ctx.isAuth() && d.Name != "set":
		err = errUnsupported
	case d.Name == "rewrite":
		step.Rewrite, err = c.compileRewrite(d.Args)
	case d.Name == "set":
		step.Set, err = c.compileSet(d.Args, ctx)
	case len(d.Args) > 0: // break takes no arguments
		err = errInvalidArguments
	}
	if err != nil {
		return err
	}

	block.Steps = append(block.Steps, step)
	return nil
}

// compileReturn compiles "return CODE", "return CODE TEXT", "return CODE URL" and "return URL".
func (c *compiler) compileReturn(args []string, ctx blockContext) (*model.StaticResponse, error) {
	if len(args) == 1 && redirectTargetPattern.MatchString(args[0]) {
		args = []string{"302", args[0]}
	}
	if len(args) == 0 || len(args) > 2 {
		return nil, errInvalidArguments
	}

	status, err := strconv.Atoi(args[0])
	if err != nil || status < http.StatusOK || status > 599 {
		return nil, errors.New("it has no status")
	}
	// An auth snippet can only allow a request (2xx) or deny it (403).
	if ctx.isAuth() && status >= http.StatusMultipleChoices && status != http.StatusForbidden {
		return nil, errUnsupported
	}

	response := &model.StaticResponse{Status: status}
	if len(args) == 1 {
		return response, nil
	}

	if slices.Contains([]int{301, 302, 303, 307, 308}, status) {
		response.Location, err = c.reader.parseTemplate(toSingleLine(args[1]))
	} else {
		response.Body, err = c.reader.parseTemplate(args[1])
	}
	return response, err
}

// compileRewrite compiles "rewrite REGEX TARGET [FLAG]".
func (c *compiler) compileRewrite(args []string) (*model.SnippetRewrite, error) {
	if len(args) != 2 && len(args) != 3 {
		return nil, errInvalidArguments
	}
	target := args[1]
	if target == "" || toSingleLine(target) != target {
		return nil, errInvalidArguments
	}

	const ignoreCase = false
	pattern, err := c.compileRegex(args[0], ignoreCase)
	if err != nil {
		return nil, err
	}

	rewrite := &model.SnippetRewrite{Pattern: pattern}
	if redirectTargetPattern.MatchString(target) {
		rewrite.Status = http.StatusFound
	}

	flag := strings.Join(args[2:], "") // empty if there is no third argument
	switch flag {
	case "":
	case "last":
		rewrite.Last = true
	case "break":
		rewrite.Break = true
	case "redirect":
		rewrite.Status = http.StatusFound
	case "permanent":
		rewrite.Status = http.StatusMovedPermanently
	default:
		return nil, errInvalidArguments
	}

	path, _, _ := strings.Cut(target, "?")
	rewrite.Path, err = c.reader.parseTemplate(path)
	if err != nil {
		return nil, err
	}

	query, err := c.reader.parseTemplate(target[len(path):])
	if err != nil {
		return nil, err
	}
	query = append(model.Template{{}}, query...) // appendRequestQuery needs at least one part
	rewrite.Query = appendRequestQuery(query, target)
	return rewrite, nil
}

// compileSet compiles "set VARIABLE VALUE". Except for $args, the proxy's own variables cannot be set, because access
// control reads them.
func (c *compiler) compileSet(args []string, ctx blockContext) (*model.SnippetSet, error) {
	if len(args) != 2 {
		return nil, errInvalidArguments
	}

	name := variableName(args[0])
	resolved := c.reader.snippetVariables[name]
	// A snippet may set its own variables. It may also set $args, except in an auth-snippet.
	if name != "" && strings.HasPrefix(resolved, model.SetVariablePrefix) {
		name = resolved
	} else if name != "args" || ctx.isAuth() {
		return nil, errors.New("it cannot change " + args[0])
	}

	value, err := c.compileTemplate(toSingleLine(args[1]), ctx)
	return &model.SnippetSet{Variable: name, Value: value}, err
}

// compileVariableMap compiles a "map" or "geo" block, and defines its variable.
func (c *compiler) compileVariableMap(d nginxconf.Directive) error {
	isGeo := d.Name == "geo"
	args := d.Args
	if isGeo && len(args) == 1 { // geo looks up the client's address unless it names another source
		args = []string{"$remote_addr", args[0]}
	}
	if len(args) != 2 {
		return errInvalidArguments
	}

	name := variableName(args[1])
	_, exists := c.reader.snippetVariables[name]
	if name == "" || exists || isKnownVariable(name) {
		return errInvalidArguments
	}

	// Named groups in the regex keys define variables, which the values of the map may use.
	c.reader.defineVariables(mapKeysAsDirectiveArgs(d.Block))
	source, err := c.reader.parseTemplate(args[0])
	if err != nil {
		return err
	}

	variableMap := &model.VariableMap{
		Source: source,
		Exact:  map[string]model.Template{},
		Ranges: map[netip.Prefix]model.Template{},
	}
	for _, entry := range d.Block {
		if err := c.compileMapEntry(variableMap, entry, isGeo); err != nil {
			return err
		}
	}

	if c.variableMaps == nil {
		c.variableMaps = map[string]*model.VariableMap{}
	}
	resolved := model.MapVariablePrefix + name
	c.variableMaps[resolved] = variableMap
	c.reader.snippetVariables[name] = resolved
	return nil
}

// mapKeysAsDirectiveArgs wraps the key of each map entry in a directive, as its argument. defineVariables searches only
// arguments for named regex groups.
func mapKeysAsDirectiveArgs(entries []nginxconf.Directive) []nginxconf.Directive {
	var directives []nginxconf.Directive
	for _, entry := range entries {
		directives = append(directives, nginxconf.Directive{Args: []string{entry.Name}})
	}
	return directives
}

// compileMapEntry adds one entry of a "map" or "geo" block to variableMap. It rejects a regex that needs backtracking,
// because such a match can fail, and evaluating a variable cannot report an error.
func (c *compiler) compileMapEntry(variableMap *model.VariableMap, entry nginxconf.Directive, isGeo bool) error {
	key := entry.Name
	if key == "volatile" && len(entry.Args) == 0 { // "volatile" is a flag of the map, not an entry
		return nil
	}
	if len(entry.Args) != 1 || entry.HasBlock || key == "include" {
		return errInvalidArguments
	}

	// The values in a geo block cannot contain variables.
	value := toSingleLine(entry.Args[0])
	result := model.Template{{Literal: value}}
	if !isGeo {
		var err error
		result, err = c.reader.parseTemplate(value)
		if err != nil {
			return err
		}
	}

	switch {
	case key == "default":
		variableMap.Default = result
	case isGeo:
		ranges, err := ParseRanges(key)
		if err != nil {
			return err
		}
		variableMap.Ranges[ranges[0]] = result
	case strings.HasPrefix(key, "~"):
		expr, ignoreCase := strings.CutPrefix(key[1:], "*")
		regex, err := c.compileRegex(expr, ignoreCase)
		if err != nil || regex.Backtracks() {
			return errInvalidArguments
		}
		pattern := model.MapPattern{Pattern: regexp.MustCompile(regex.String()), Result: result}
		variableMap.Patterns = append(variableMap.Patterns, pattern)
	default:
		// A plain key is case-insensitive. Drop a leading backslash, which escapes a key such as "\~a" or "\default".
		variableMap.Exact[strings.ToLower(strings.TrimPrefix(key, `\`))] = result
	}
	return nil
}
