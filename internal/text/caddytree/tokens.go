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
	startsLine bool // of its line
}

// lex divides a file into words with CoreDNS's lexer. caddyfile.Parse must not be used instead: it would open the files
// of this machine, and expand the variables of this process.
func lex(file, text string) (tokens []token) {
	d := caddyfile.NewDispenser(file, strings.NewReader(text))
	for end := 0; d.Next(); end = d.Line() + strings.Count(d.Val(), "\n") {
		tokens = append(tokens, token{Position{file, d.Line()}, d.Val(), d.Line() > end})
	}
	return tokens
}

// These limits end imports that import themselves, or that multiply each other.
const (
	maxImports       = 10_000
	maxImportedWords = 1 << 20 // that imports add
)

// push puts tokens before those that are left.
func (p *parser) push(tokens []token) {
	for _, t := range slices.Backward(tokens) {
		p.pending = append(p.pending, t)
	}
	if len(tokens) > 0 {
		p.pending[len(p.pending)-1].startsLine = true
	}
}

// peek returns the next token; ok is false at the end.
func (p *parser) peek() (t token, ok bool) {
	if len(p.pending) == 0 {
		return token{}, false
	}
	return p.pending[len(p.pending)-1], true
}

// take removes the next token, which must exist.
func (p *parser) take() token {
	p.lastTaken = p.pending[len(p.pending)-1]
	p.pending = p.pending[:len(p.pending)-1]
	return p.lastTaken
}

// startLine returns the first token of the next line, after it has replaced the imports there.
func (p *parser) startLine() (t token, ok bool, err error) {
	for {
		if t, ok = p.peek(); !ok || t.text != "import" {
			return t, ok, nil
		}

		p.take()
		var args []string
		for next, ok := p.peek(); ok && !next.startsLine; next, ok = p.peek() {
			args = append(args, p.take().text)
		}

		if len(args) != 1 || args[0] == "" {
			return t, false, t.Errorf("import needs one snippet, file or pattern")
		}
		if err := p.expandImport(t.Position, args[0]); err != nil {
			return t, false, err
		}
	}
}

// expandImport inserts a snippet, or the files whose names match a pattern. Only the last element of the pattern counts: the
// folder is the one where CoreDNS's container has the files.
func (p *parser) expandImport(at Position, pattern string) error {
	tokens, isSnippet := p.snippets[pattern]
	if !isSnippet {
		found := Import{Position: at, Pattern: pattern}
		for _, name := range slices.Sorted(maps.Keys(p.files)) {
			if ok, err := path.Match(path.Base(pattern), name); err != nil {
				return at.Errorf("import %s: %v", pattern, err)
			} else if ok {
				p.importedWords += len(p.files[name]) / 64 // comments take time too
				found.Files, tokens = append(found.Files, name), append(tokens, lex(name, p.files[name])...)
			}
		}
		p.importedWords += len(p.files)
		p.tree.Imports = append(p.tree.Imports, found)
	}

	p.importCount, p.importedWords = p.importCount+1, p.importedWords+len(tokens)
	if p.importCount > maxImports || p.importedWords > maxImportedWords {
		return at.Errorf("import %s: there are more than %d imports or %d imported words; does it import itself?",
			pattern, maxImports, maxImportedWords)
	}

	p.push(tokens)
	return nil
}
