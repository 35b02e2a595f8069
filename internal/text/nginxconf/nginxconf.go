// Package nginxconf reads text in the syntax of nginx's configuration, with the parser of gonginx. It knows no
// directive, and opens no file.
//
// gonginx reads some text otherwise than nginx does, and skips what it does not expect. A directive could so hide in a
// comment or a string. Therefore Parse compares the result with the text, and refuses text that has two readings.
package nginxconf

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/tufanbarisyildirim/gonginx/config"
	"github.com/tufanbarisyildirim/gonginx/parser"

	"minato/internal/sys/guard"
)

// Directive is a name with its arguments, which are without quotes and escapes.
type Directive struct {
	Name     string
	Args     []string
	HasBlock bool
	Block    []Directive
	Lua      string // the block of a directive such as access_by_lua_block
}

const (
	maxSize   = 256 << 10
	maxBlocks = 2000 // gonginx recurses without a limit
	maxDepth  = 8

	// backslashes stands for `\\` while gonginx reads, which would take the quote in `\\"` for an escaped one.
	backslashes = "\uE000"
)

var (
	// word matches the words that end at the same place for nginx and gonginx.
	word = regexp.MustCompile(`(?s)^(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|` +
		`(?:[^\s;{}\\"'#\x60]|\\[^\s;{}]|\$\{\w+\})(?:[^\s;{}\\]|\\[^\s;{}]|\$\{\w+\})*)$`)
	escapes = strings.NewReplacer(backslashes, `\`, `\"`, `"`, `\'`, `'`, `\t`, "\t", `\r`, "\r", `\n`, "\n")
	// luaText matches the strings and comments of Lua, in which braces do not count for nginx.
	luaText = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|--(?:[^\[\n][^\n]*)?\n`)
	luaRest = regexp.MustCompile(`["']|--|\[=*\[`)
)

// Parse returns the directives of a text.
func Parse(text string) ([]Directive, error) {
	switch {
	case len(text) > maxSize || strings.Count(text, "{") > maxBlocks:
		return nil, errors.New("it is too large")
	case strings.ContainsAny(text, "\x00"+backslashes):
		return nil, errors.New("it has a character that is not allowed")
	}

	text = strings.ReplaceAll(text, `\\`, backslashes)
	var parsed *config.Config
	var err error
	if guard.Run(func() {
		parsed, err = parser.NewStringParser(text, parser.WithSkipValidDirectivesErr(), parser.WithSkipComments()).Parse()
	}) != nil || err != nil {
		return nil, errors.New(`its syntax is not valid; look for a missing ";", quote or brace`)
	}

	c := comparison{rest: text}
	all := c.block(parsed.GetDirectives(), 0)
	c.skip()
	if c.failed || c.rest != "" {
		before := text[:len(text)-len(c.rest)] // the text itself may have a credential
		column := len(before) - strings.LastIndexByte(before, '\n')
		return nil, fmt.Errorf("its syntax is not clear in line %d, column %d", strings.Count(before, "\n")+1, column)
	}
	return all, nil
}

// comparison follows the text along the directives that gonginx has found.
type comparison struct {
	rest   string
	failed bool // then rest begins at the difference
}

func (c *comparison) skip() {
	for !c.failed {
		c.rest = strings.TrimLeft(c.rest, " \t\r\n")
		if !strings.HasPrefix(c.rest, "#") {
			return
		}
		_, c.rest, _ = strings.Cut(c.rest, "\n")
	}
}

// take passes the next token, if it is the expected one and ok.
func (c *comparison) take(token string, ok bool) {
	c.skip()
	if c.failed || !ok || !strings.HasPrefix(c.rest, token) {
		c.failed = true
		return
	}
	c.rest = c.rest[len(token):]
}

func (c *comparison) word(written string) string {
	plain := written != "" && !strings.ContainsAny(written, " \t\r\n\f;{}\\\"'#`") // most are, and word is slow
	c.take(written, plain || word.MatchString(written))
	if c.failed {
		return ""
	}
	ends := " \t\r\n;{"
	if written[0] == '"' || written[0] == '\'' {
		written = written[1 : len(written)-1]
		ends = ends + ")"
	}
	c.failed = c.rest == "" || !strings.Contains(ends, c.rest[:1])
	return escapes.Replace(written)
}

func (c *comparison) block(parsed []config.IDirective, depth int) (all []Directive) {
	c.failed = c.failed || depth > maxDepth
	for _, p := range parsed {
		if c.failed {
			return nil
		}

		d := Directive{Name: c.word(p.GetName()), HasBlock: p.GetBlock() != nil}
		for _, argument := range p.GetParameters() {
			d.Args = append(d.Args, c.word(argument.Value))
		}

		switch {
		case !d.HasBlock:
			c.take(";", true)
		case strings.HasSuffix(d.Name, "_by_lua_block"):
			c.take("{", true)
			d.Lua = c.lua(p.GetBlock().GetCodeBlock())
			c.take("}", true)
		default:
			c.take("{", true)
			d.Block = c.block(p.GetBlock().GetDirectives(), depth+1)
			c.take("}", true)
		}

		for c.skip(); !c.failed && strings.HasPrefix(c.rest, ";"); c.skip() { // an empty directive hides nothing
			c.rest = c.rest[1:]
		}
		all = append(all, d)
	}
	return all
}

// lua passes code whose end is the same whether or not braces count in its strings and comments.
func (c *comparison) lua(code string) string {
	bare := luaText.ReplaceAllString(code+"\n", " ")
	depth := 0
	for _, char := range bare {
		if char == '{' {
			depth++
		} else if char == '}' {
			depth--
		}
		if depth < 0 {
			break
		}
	}

	c.take(code, depth == 0 && !luaRest.MatchString(bare))
	after := strings.TrimLeft(c.rest, " \t\r")
	lastLine := code[strings.LastIndexByte(code, '\n')+1:]
	c.failed = c.failed || (strings.Contains(lastLine, "--") && !strings.HasPrefix(after, "\n"))
	return code
}
