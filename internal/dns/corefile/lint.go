package corefile

import (
	"maps"
	"path"
	"slices"
	"strings"

	"minato/internal/text/caddytree"
)

// firstEnvVar returns the first environment variable in a line or its block, or "" if there is none.
func (l *line) firstEnvVar() string {
	v := caddytree.FirstEnvVar(l.words...)
	for i := 0; v == "" && i < len(l.block); i++ {
		v = l.block[i].firstEnvVar()
	}
	return v
}

// sameLineBraceOptions are the options that CoreDNS allows in a one-line block, as in "{ policy random }". After any
// other option, CoreDNS mistakes the closing brace for an argument.
var sameLineBraceOptions = []string{"policy", "max_fails", "max_concurrent", "expire", "tls_servername", "rcode"}

// zoneListOptions are the options that take several zones.
var zoneListOptions = []string{"disable", "except", "fallthrough"}

// lintLines warns about layouts that CoreDNS parses differently, and returns the usable lines. parent is the name of
// the enclosing directive, or "" directly in a server block.
//
// It drops lines that use an environment variable, with a warning. This process does not have CoreDNS's variables, and
// its own variables may hold secrets.
func (p *parser) lintLines(lines []*line, parent string) (usable []*line) {
	for _, l := range lines {
		name := strings.TrimSpace(parent + " " + l.words[0]) // such as "forward" or "forward policy"

		// Drop lines that use an environment variable, except in an acl. Dropping an acl would admit all clients, so parseACL
		// blocks all clients instead.
		if envVar := caddytree.FirstEnvVar(l.words...); envVar != "" && !strings.HasPrefix(name, "acl") {
			p.warn(l, "minato does not know CoreDNS's environment variable %s, so this %s has no effect", envVar, name)
			continue
		}
		if l.closesBlock && !slices.Contains(sameLineBraceOptions, l.words[0]) && parent != "rewrite" {
			p.noteDifference(l, "%s: minato ends the block at this }, but CoreDNS takes it for an argument; "+
				"put it on a line of its own", name)
		}

		takesZones := slices.Contains(zoneListOptions, l.words[0]) || lookupPlugin(name).takesZones
		hasTrailingComma := strings.Contains(strings.Join(l.words, " ")+" ", ", ") // some word ends with a comma
		if takesZones && hasTrailingComma {
			p.noteDifference(l, "%s: minato ignores a comma after a zone, but CoreDNS takes it for a part of the name", name)
		}
		if parent != "" && len(l.block) > 0 {
			p.warn(l, "%s takes no block, so the lines in it have no effect", name)
		}

		kept := *l
		kept.block = p.lintLines(l.block, name)
		usable = append(usable, &kept)
	}
	return usable
}

// lintImports warns about imports that match no file, and about files in coredns-custom that are never imported.
func (p *parser) lintImports(tree *caddytree.Tree) {
	imported := map[string]bool{}
	for _, imp := range tree.Imports {
		l := &line{file: imp.File, number: imp.LineNumber}
		base := path.Base(imp.Pattern)
		if v := caddytree.FirstEnvVar(base); v != "" {
			p.warn(l, "minato does not know CoreDNS's environment variable %s, so this import has no effect", v)
		} else if len(imp.Files) == 0 && base != "*.server" && base != "*.override" { // often match no file
			p.warn(l, "import %s has no effect, because it is neither a snippet nor a file in the ConfigMaps", imp.Pattern)
		}
		for _, name := range imp.Files {
			imported[name] = true
		}
	}

	for _, name := range slices.Sorted(maps.Keys(p.files)) {
		l := &line{file: name, number: 1}
		ext := path.Ext(name)
		switch {
		case slices.Contains(tree.ImplicitImports, name):
			p.noteDifference(l, "the Corefile has no import for this file: minato uses it, but CoreDNS does not")
		case !imported[name] && (ext == ".server" || ext == ".override"):
			p.warn(l, "this file has no effect, because the Corefile has no import for it")
		}
	}
}
