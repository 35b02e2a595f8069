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

	// backslashPlaceholder stands for `\\` while gonginx reads, which would take the quote in `\\"` for an escaped one.
	backslashPlaceholder = "\uE000"
)

var (
	// unambiguousWordRE matches the words that end at the same place for nginx and gonginx.
	unambiguousWordRE = regexp.MustCompile(`(?s)^(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|` +
		`(?:[^\s;{}\\"'#\x60]|\\[^\s;{}]|\$\{\w+\})(?:[^\s;{}\\]|\\[^\s;{}]|\$\{\w+\})*)$`)
	unescaper = strings.NewReplacer(backslashPlaceholder, `\`, `\"`, `"`, `\'`, `'`, `\t`, "\t", `\r`, "\r", `\n`, "\n")
	// luaStringOrCommentRE matches the strings and comments of Lua, in which braces do not count for nginx.
	luaStringOrCommentRE = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|--(?:[^\[\n][^\n]*)?\n`)
	luaUnmatchedRE       = regexp.MustCompile(`["']|--|\[=*\[`)
)

// Parse returns the directives of a text.
func Parse(text string) ([]Directive, error) {
	switch {
	case len(text) > maxSize || strings.Count(text, "{") > maxBlocks:
		return nil, errors.New("it is too large")
	case strings.ContainsAny(text, "\x00"+backslashPlaceholder):
		return nil, errors.New("it has a character that is not allowed")
	}

	text = strings.ReplaceAll(text, `\\`, backslashPlaceholder)
	var parsed *config.Config
	var err error
	if guard.Run(func() {
		parsed, err = parser.NewStringParser(text, parser.WithSkipValidDirectivesErr(), parser.WithSkipComments()).Parse()
	}) != nil || err != nil {
		return nil, errors.New(`its syntax is not valid; look for a missing ";", quote or brace`)
	}

	c := verifier{rest: text}
	directives := c.verifyBlock(parsed.GetDirectives(), 0)
	c.skipSpace()
	if c.failed || c.rest != "" {
		before := text[:len(text)-len(c.rest)] // the text itself may have a credential
		column := len(before) - strings.LastIndexByte(before, '\n')
		return nil, fmt.Errorf("its syntax is not clear in line %d, column %d", strings.Count(before, "\n")+1, column)
	}
	return directives, nil
}

// verifier follows the text along the directives that gonginx has found.
type verifier struct {
	rest   string
	failed bool // then rest begins at the difference
}

func (c *verifier) skipSpace() {
	for !c.failed {
		c.rest = strings.TrimLeft(c.rest, " \t\r\n")
		if !strings.HasPrefix(c.rest, "#") {
			return
		}
		_, c.rest, _ = strings.Cut(c.rest, "\n")
	}
}

// expectToken passes the next token, if it is the expected one and ok.
func (c *verifier) expectToken(token string, ok bool) {
	c.skipSpace()
	if c.failed || !ok || !strings.HasPrefix(c.rest, token) {
		c.failed = true
		return
	}
	c.rest = c.rest[len(token):]
}

func (c *verifier) verifyWord(written string) string {
	plain := written != "" && !strings.ContainsAny(written, " \t\r\n\f;{}\\\"'#`") // most are, and word is slow
	c.expectToken(written, plain || unambiguousWordRE.MatchString(written))
	if c.failed {
		return ""
	}
	ends := " \t\r\n;{"
	if written[0] == '"' || written[0] == '\'' {
		written = written[1 : len(written)-1]
		ends = ends + ")"
	}
	c.failed = c.rest == "" || !strings.Contains(ends, c.rest[:1])
	return unescaper.Replace(written)
}

func (c *verifier) verifyBlock(parsed []config.IDirective, depth int) (directives []Directive) {
	c.failed = c.failed || depth > maxDepth
	for _, p := range parsed {
		if c.failed {
			return nil
		}

		d := Directive{Name: c.verifyWord(p.GetName()), HasBlock: p.GetBlock() != nil}
		for _, argument := range p.GetParameters() {
			d.Args = append(d.Args, c.verifyWord(argument.Value))
		}

		switch {
		case !d.HasBlock:
			c.expectToken(";", true)
		case strings.HasSuffix(d.Name, "_by_lua_block"):
			c.expectToken("{", true)
			d.Lua = c.verifyLua(p.GetBlock().GetCodeBlock())
			c.expectToken("}", true)
		default:
			c.expectToken("{", true)
			d.Block = c.verifyBlock(p.GetBlock().GetDirectives(), depth+1)
			c.expectToken("}", true)
		}

		for c.skipSpace(); !c.failed && strings.HasPrefix(c.rest, ";"); c.skipSpace() { // an empty directive hides nothing
			c.rest = c.rest[1:]
		}
		directives = append(directives, d)
	}
	return directives
}

// verifyLua passes code whose end is the same whether or not braces count in its strings and comments.
func (c *verifier) verifyLua(code string) string {
	bare := luaStringOrCommentRE.ReplaceAllString(code+"\n", " ")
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

	c.expectToken(code, depth == 0 && !luaUnmatchedRE.MatchString(bare))
	after := strings.TrimLeft(c.rest, " \t\r")
	lastLine := code[strings.LastIndexByte(code, '\n')+1:]
	c.failed = c.failed || (strings.Contains(lastLine, "--") && !strings.HasPrefix(after, "\n"))
	return code
}
