package caddytree

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"
)

// token is a word of a file.
type token struct {
	Position
	text       string
	startsLine bool
}

// lex divides a file into words with CoreDNS's lexer. caddyfile.Parse must not be used instead: it would open the files
// of this machine, and expand the variables of this process.
func lex(file, text string) (tokens []token) {
	d := caddyfile.NewDispenser(file, strings.NewReader(text))
	previousEnd := 0 // the line on which the previous token ends; a quoted token may span lines
	for d.Next() {
		tokens = append(tokens, token{
			Position:   Position{File: file, LineNumber: d.Line()},
			text:       d.Val(),
			startsLine: d.Line() > previousEnd,
		})
		previousEnd = d.Line() + strings.Count(d.Val(), "\n")
	}
	return tokens
}

// These limits stop imports that are recursive or that grow exponentially.
const (
	maxImports       = 10_000
	maxImportedWords = 1 << 20
)

// pushTokens makes tokens the next ones to be read, starting on a new line.
func (p *parser) pushTokens(tokens []token) {
	for _, t := range slices.Backward(tokens) {
		p.pendingTokens = append(p.pendingTokens, t)
	}
	if len(tokens) > 0 {
		p.pendingTokens[len(p.pendingTokens)-1].startsLine = true
	}
}

// peek returns the next token; ok is false at the end.
func (p *parser) peek() (t token, ok bool) {
	if len(p.pendingTokens) == 0 {
		return token{}, false
	}
	return p.pendingTokens[len(p.pendingTokens)-1], true
}

// takeToken consumes and returns the next token, which must exist.
func (p *parser) takeToken() token {
	p.lastTaken = p.pendingTokens[len(p.pendingTokens)-1]
	p.pendingTokens = p.pendingTokens[:len(p.pendingTokens)-1]
	return p.lastTaken
}

// peekLineStart returns the first token of the next line without consuming it. If that line is an import, it expands
// the import first. ok is false at the end of the text, and after an error.
func (p *parser) peekLineStart() (t token, ok bool, err error) {
	for {
		t, ok = p.peek()
		if !ok || t.text != "import" {
			return t, ok, nil
		}

		// Replace the import line with the imported text, which may itself start with an import.
		p.takeToken()
		var args []string
		for next, ok := p.peek(); ok && !next.startsLine; next, ok = p.peek() {
			args = append(args, p.takeToken().text)
		}

		if len(args) != 1 || args[0] == "" {
			return t, false, t.Errorf("import needs one snippet, file or pattern")
		}
		if err := p.expandImport(t.Position, args[0]); err != nil {
			return t, false, err
		}
	}
}

// expandImport inserts a snippet, or the files whose names match a pattern. The pattern's directory is ignored, because
// it is only the mount point in CoreDNS's container.
func (p *parser) expandImport(at Position, pattern string) error {
	tokens, isSnippet := p.snippets[pattern]
	if !isSnippet {
		found := Import{Position: at, Pattern: pattern}
		for _, name := range slices.Sorted(maps.Keys(p.files)) {
			matches, err := path.Match(path.Base(pattern), name)
			if err != nil {
				return at.Errorf("import %s: %v", pattern, err)
			}
			if matches {
				p.importedWords += len(p.files[name]) / 64 // comments have no tokens, but still take time to read
				found.Files = append(found.Files, name)
				tokens = append(tokens, lex(name, p.files[name])...)
			}
		}
		p.importedWords += len(p.files) // matching each file name counts towards the limit too
		p.tree.Imports = append(p.tree.Imports, found)
	}

	p.importCount++
	p.importedWords += len(tokens)
	if p.importCount > maxImports || p.importedWords > maxImportedWords {
		return at.Errorf("import %s: there are more than %d imports or %d imported words; does it import itself?",
			pattern, maxImports, maxImportedWords)
	}

	p.pushTokens(tokens)
	return nil
}
