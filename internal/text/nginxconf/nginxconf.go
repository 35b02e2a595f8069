// Package nginxconf reads text in the syntax of nginx's configuration, with the parser of gonginx. It knows no
// directive, and opens no file.
//
// gonginx parses some text differently from nginx, and skips what it does not expect. A directive could therefore hide
// in a comment or a string. Parse compares the result with the text, and rejects text that is ambiguous.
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

// Directive is an nginx directive. Quotes and escapes are removed from its arguments.
type Directive struct {
	Name     string
	Args     []string
	HasBlock bool
	Block    []Directive
	Lua      string // the block of a directive such as access_by_lua_block
}

const (
	maxSize   = 256 << 10
	maxBlocks = 2000 // limits the recursion in the gonginx parser
	maxDepth  = 8

	// backslashPlaceholder stands in for `\\` during parsing, because gonginx would misread `\\"` as an escaped quote.
	backslashPlaceholder = "\uE000"
)

var (
	// unambiguousWordRE matches a word, quoted or not, if nginx and the gonginx parser agree on where it ends.
	unambiguousWordRE = regexp.MustCompile(`(?s)^(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|` +
		`(?:[^\s;{}\\"'#\x60]|\\[^\s;{}]|\$\{\w+\})(?:[^\s;{}\\]|\\[^\s;{}]|\$\{\w+\})*)$`)
	unescaper = strings.NewReplacer(backslashPlaceholder, `\`, `\"`, `"`, `\'`, `'`, `\t`, "\t", `\r`, "\r", `\n`, "\n")
	// luaStringOrCommentRE matches Lua's strings and comments, in which nginx ignores braces.
	luaStringOrCommentRE      = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|--(?:[^\[\n][^\n]*)?\n`)
	luaStringOrCommentStartRE = regexp.MustCompile(`["']|--|\[=*\[`)
)

// Parse returns the directives of an nginx configuration. It rejects text that nginx and gonginx might read
// differently.
func Parse(text string) ([]Directive, error) {
	switch {
	case len(text) > maxSize || strings.Count(text, "{") > maxBlocks:
		return nil, errors.New("it is too large")
	case strings.ContainsAny(text, "\x00"+backslashPlaceholder):
		return nil, errors.New("it has a character that is not allowed")
	}

	// Work around a gonginx bug with escaped backslashes. verifyWord restores them.
	text = strings.ReplaceAll(text, `\\`, backslashPlaceholder)
	var parsed *config.Config
	var err error
	panicErr := guard.Run(func() {
		parsed, err = parser.NewStringParser(text, parser.WithSkipValidDirectivesErr(), parser.WithSkipComments()).Parse()
	})
	if panicErr != nil || err != nil {
		return nil, errors.New(`its syntax is not valid; look for a missing ";", quote or brace`)
	}

	// gonginx silently skips text that it does not understand, so check that the parsed directives cover all of it.
	v := verifier{remainingText: text}
	directives := v.verifyBlock(parsed.GetDirectives(), 0)
	v.skipSpace()
	if v.failed || v.remainingText != "" {
		// Report only the position, because the text itself may contain a credential.
		before := strings.ReplaceAll(text[:len(text)-len(v.remainingText)], backslashPlaceholder, `\\`)
		column := len(before) - strings.LastIndexByte(before, '\n')
		return nil, fmt.Errorf("its syntax is not clear in line %d, column %d", strings.Count(before, "\n")+1, column)
	}
	return directives, nil
}

// verifier checks that the directives which gonginx found cover the whole text, token by token.
type verifier struct {
	remainingText string // the text that is not checked yet; after a failure, it starts at the mismatch
	failed        bool
}

// skipSpace skips white space and comments.
func (v *verifier) skipSpace() {
	for !v.failed {
		v.remainingText = strings.TrimLeft(v.remainingText, " \t\r\n")
		if !strings.HasPrefix(v.remainingText, "#") {
			return
		}
		_, v.remainingText, _ = strings.Cut(v.remainingText, "\n")
	}
}

// expectToken consumes token. It fails if the text continues with something else, or if valid is false.
func (v *verifier) expectToken(token string, valid bool) {
	v.skipSpace()
	if v.failed || !valid || !strings.HasPrefix(v.remainingText, token) {
		v.failed = true
		return
	}
	v.remainingText = v.remainingText[len(token):]
}

// verifyWord consumes a name or an argument, and returns it without quotes and escapes. It sets v.failed if nginx might
// end the word at a different place than gonginx did.
func (v *verifier) verifyWord(written string) string {
	// Skip the slow regular expression for words without special characters.
	plain := written != "" && !strings.ContainsAny(written, " \t\r\n\f;{}\\\"'#`")
	v.expectToken(written, plain || unambiguousWordRE.MatchString(written))
	if v.failed {
		return ""
	}

	// The word must be followed by a delimiter. After a quoted word, that may also be the ")" of an if condition.
	delimiters := " \t\r\n;{"
	if written[0] == '"' || written[0] == '\'' {
		written = written[1 : len(written)-1]
		delimiters += ")"
	}
	v.failed = v.remainingText == "" || !strings.Contains(delimiters, v.remainingText[:1])
	return unescaper.Replace(written)
}

// verifyBlock converts the directives that gonginx has parsed, and consumes their text from v.remainingText. It sets
// v.failed if the text differs from them, or if blocks are nested too deeply.
func (v *verifier) verifyBlock(parsed []config.IDirective, depth int) (directives []Directive) {
	v.failed = v.failed || depth > maxDepth
	for _, p := range parsed {
		if v.failed {
			return nil
		}

		d := Directive{Name: v.verifyWord(p.GetName()), HasBlock: p.GetBlock() != nil}
		for _, argument := range p.GetParameters() {
			d.Args = append(d.Args, v.verifyWord(argument.Value))
		}

		// A directive ends with a semicolon, a block of Lua code, or a block of further directives.
		switch {
		case !d.HasBlock:
			v.expectToken(";", true)
		case strings.HasSuffix(d.Name, "_by_lua_block"):
			v.expectToken("{", true)
			d.Lua = v.verifyLua(p.GetBlock().GetCodeBlock())
			v.expectToken("}", true)
		default:
			v.expectToken("{", true)
			d.Block = v.verifyBlock(p.GetBlock().GetDirectives(), depth+1)
			v.expectToken("}", true)
		}

		// Skip extra semicolons, which are harmless.
		v.skipSpace()
		for !v.failed && strings.HasPrefix(v.remainingText, ";") {
			v.remainingText = v.remainingText[1:]
			v.skipSpace()
		}

		directives = append(directives, d)
	}
	return directives
}

// verifyLua consumes a block of Lua code. It fails if a brace in a string or a comment could change where the block
// ends.
func (v *verifier) verifyLua(code string) string {
	// Without its strings and comments, the code must have balanced braces.
	codeOnly := luaStringOrCommentRE.ReplaceAllString(code+"\n", " ")
	depth := 0
	for _, char := range codeOnly {
		if char == '{' {
			depth++
		} else if char == '}' {
			depth--
		}
		if depth < 0 {
			break
		}
	}

	// If a quote, "--" or "[[" remains, the code has a string or comment that was not removed, so reject it.
	v.expectToken(code, depth == 0 && !luaStringOrCommentStartRE.MatchString(codeOnly))

	// Reject a closing brace that follows "--" on the same line, because it may be part of a Lua comment.
	after := strings.TrimLeft(v.remainingText, " \t\r")
	lastLine := code[strings.LastIndexByte(code, '\n')+1:]
	v.failed = v.failed || (strings.Contains(lastLine, "--") && !strings.HasPrefix(after, "\n"))
	return code
}
