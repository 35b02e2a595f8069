// Package caddytree reads the syntax of a Corefile: its server blocks, their directives, and the options of those. It
// uses CoreDNS's own lexer, and follows the grammar of CoreDNS's parser.
//
// It opens no file and expands no environment variable. It does not know what a directive means: package corefile does.
package caddytree

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/text/redact"
)

// Position is a line of a file.
type Position struct {
	File       string
	LineNumber int
}

// Error is an error in a line of a file.
type Error struct {
	Position
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("%s, line %d: %s", e.File, e.LineNumber, e.Text) }

// Errorf returns an Error at this position.
func (p Position) Errorf(format string, v ...any) error {
	return &Error{p, redact.Text(fmt.Sprintf(format, v...))}
}

// Line is a server block, a directive or an option. If it opens a block, Block holds the lines inside.
type Line struct {
	Position
	Words       []string // at least one
	Block       []*Line
	ClosesBlock bool // the } of the enclosing block is on this line
}

// Import records an import directive that names files, and not a snippet.
type Import struct {
	Position
	Pattern string
	Files   []string // the files that match Pattern
}

// Tree is a parsed Corefile with all imports expanded.
type Tree struct {
	Servers         []*Line
	Imports         []Import
	ImplicitImports []string // files that were read although nothing imports them
}

// MainFile is the Position.File of the Corefile itself.
const MainFile = "Corefile"

// Parse parses a Corefile. files maps the names of importable files to their content. Files named *.server are included
// even without an import, because users of a coredns-custom ConfigMap expect that.
func Parse(text string, files map[string]string) (*Tree, error) {
	p := &parser{files: files, snippets: map[string][]token{}}
	p.pushTokens(lex(MainFile, text))
	if err := p.parseServerBlocks(); err != nil {
		return nil, err
	}

	// If the Corefile imports *.server files itself, nothing is left to add.
	if slices.ContainsFunc(p.tree.Imports, importsServerFiles) {
		return &p.tree, nil
	}

	// Otherwise, continue as if it ended with "import *.server".
	if err := p.expandImport(Position{File: MainFile, LineNumber: 1}, "*.server"); err != nil {
		return nil, err
	}

	// The user did not write this import, so move it from Imports to ImplicitImports. If a snippet is named "*.server",
	// expandImport used the snippet and added nothing to Imports.
	if _, isSnippet := p.snippets["*.server"]; !isSnippet {
		last := len(p.tree.Imports) - 1
		p.tree.ImplicitImports = p.tree.Imports[last].Files
		p.tree.Imports = p.tree.Imports[:last]
	}
	return &p.tree, p.parseServerBlocks()
}

// importsServerFiles reports whether an import names or matches a *.server file.
func importsServerFiles(i Import) bool {
	isServerFile := func(name string) bool { return path.Ext(name) == ".server" }
	return isServerFile(i.Pattern) || slices.ContainsFunc(i.Files, isServerFile)
}

var envVarRE = regexp.MustCompile(`\{\$[^}]+\}|\{%.+?%\}`)

// FirstEnvVar returns the first environment variable reference in words, such as {$NAME}, or "" if there is none.
func FirstEnvVar(words ...string) string {
	for _, w := range words {
		if v := envVarRE.FindString(w); v != "" {
			return v
		}
	}
	return ""
}

type parser struct {
	files         map[string]string
	snippets      map[string][]token
	pendingTokens []token // a stack: the next token is the last element
	lastTaken     token
	tree          Tree

	importCount, importedWords int // checked against maxImports and maxImportedWords
}

// parseServerBlocks reads server blocks and snippets up to the end.
func (p *parser) parseServerBlocks() error {
	for {
		t, ok, err := p.peekLineStart()
		switch {
		case !ok: // the end of the text, or an invalid import
			return err
		case t.text == "}" && len(p.pendingTokens) == 1 && len(p.tree.Servers) > 0:
			p.takeToken() // CoreDNS accepts one extra } at the end of the file
		case t.text == "}":
			return t.Errorf("unexpected }: it closes no block")
		default:
			if err := p.parseServerBlock(&Line{Position: t.Position}); err != nil {
				return err
			}
		}
	}
}

// parseServerBlock reads one server block or snippet. As in CoreDNS, the { may be on the next line, and the last block
// of a file may omit its braces.
func (p *parser) parseServerBlock(block *Line) error {
	if err := p.parseZones(block); err != nil {
		return err
	}

	t, hasMore := p.peek()
	hasBraces := hasMore && t.text == "{"
	if hasBraces {
		p.takeToken()
	}

	zones := strings.Join(block.Words, " ")
	switch {
	case len(block.Words) == 0:
		return block.Errorf("this server block has no zone")
	case len(block.Words) == 1 && hasBraces && strings.HasPrefix(zones, "(") && strings.HasSuffix(zones, ")"):
		return p.parseSnippet(block, zones[1:len(zones)-1]) // "(NAME) {" defines a snippet
	case !hasMore:
		return block.Errorf("%q is not a server block: a { is missing", zones)
	}

	p.tree.Servers = append(p.tree.Servers, block)
	closed, err := p.parseBlock(block, 0)

	// At the end of the text, CoreDNS accepts a single } for both the last directive and its server block.
	if err == nil && hasBraces && !closed && p.lastTaken.text != "}" {
		return p.unclosedError(block)
	}
	return err
}

// parseZones reads the zones of a server block. After a comma, the list may continue on the next line.
func (p *parser) parseZones(block *Line) error {
	for afterComma := false; ; {
		t, ok := p.peek()
		switch {
		case afterComma && (!ok || t.text == "{"):
			return block.Errorf("a zone must follow the comma")
		case !ok, t.text == "{", t.startsLine && !afterComma && len(block.Words) > 0:
			return nil // the list ends at the end of the text, at a {, or at a new line without a comma before it
		}

		if t.text == "," {
			return t.Errorf("a comma must be at the end of a zone, without a space or quotation mark before it")
		}

		var zone string
		zone, afterComma = strings.CutSuffix(p.takeToken().text, ",")
		if zone != "" {
			block.Words = append(block.Words, zone)
		}
	}
}

// parseSnippet stores the tokens of "(NAME) { ... }". They replace every later "import NAME".
func (p *parser) parseSnippet(block *Line, name string) error {
	if _, ok := p.snippets[name]; ok {
		return block.Errorf("there is already a snippet %s", name)
	}

	// Collect the tokens up to the matching }, without interpreting them.
	var tokens []token
	for depth := 1; len(p.pendingTokens) > 0; {
		t := p.takeToken()
		switch t.text {
		case "{":
			depth++
		case "}":
			depth--
			if depth == 0 {
				p.snippets[name] = tokens
				return nil
			}
		}
		tokens = append(tokens, t)
	}
	return p.unclosedError(block)
}

// maxDepth limits the nesting of blocks. No CoreDNS plugin comes close to it.
const maxDepth = 16

// parseBlock appends lines to parent.Block, up to a closing brace or the end of the text. closed reports whether it
// found the brace. depth is 0 for the directives of a server block.
func (p *parser) parseBlock(parent *Line, depth int) (closed bool, err error) {
	for {
		t, ok, err := p.peekLineStart()
		switch {
		case !ok:
			return false, err
		case t.text == "}":
			p.takeToken()
			return true, nil
		case t.text == "{":
			return false, t.Errorf("unexpected {: it must be on the line of its directive")
		}

		l := &Line{Position: t.Position, Words: []string{p.takeToken().text}}
		parent.Block = append(parent.Block, l)
		if err := p.parseArguments(l, depth); err != nil {
			return false, err
		}
	}
}

// parseArguments reads the rest of a line into line.Words. If the line opens a block, it also reads that into
// line.Block. depth is 0 for the directives of a server block.
func (p *parser) parseArguments(line *Line, depth int) error {
	hadBlock := false // true after the line's { ... } has been read
	for t, ok := p.peek(); ok && !t.startsLine; t, ok = p.peek() {
		switch {
		case t.text == "}" && depth == 0:
			return t.Errorf("unexpected }: the } of a server block must be on a line of its own")
		case t.text == "}":
			// This } closes the enclosing block, so leave it for parseBlock.
			line.ClosesBlock = !hadBlock
			return nil
		case hadBlock:
			return t.Errorf("unexpected %q after }: it must be on a line of its own", t.text)
		case t.text != "{":
			line.Words = append(line.Words, p.takeToken().text)
		case depth == maxDepth:
			return t.Errorf("more than %d blocks are nested", maxDepth)
		default:
			// This { opens the line's own block.
			p.takeToken()
			closed, err := p.parseBlock(line, depth+1)
			hadBlock = true
			if err != nil {
				return err
			}
			if !closed {
				return p.unclosedError(line)
			}
		}
	}
	return nil
}

// unclosedError returns the error for a block that is still open at the end of the text.
func (p *parser) unclosedError(l *Line) error {
	// An unclosed quotation mark makes the rest of the text one token, including its braces.
	if strings.Contains(p.lastTaken.text, "\n") {
		return p.lastTaken.Errorf("a quotation mark is never closed")
	}
	return l.Errorf("this { is never closed")
}
