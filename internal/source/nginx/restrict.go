package nginx

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// restrictions are the keys by which an administrator limits the annotations of Ingresses.
type restrictions struct {
	noSnippets   bool
	blockedWords []string
}

const allowSnippets = "allow-snippet-annotations"

// readRestrictions reads the keys that limit annotations. If the ConfigMap is unknown, snippets count as allowed.
func (g *GlobalConfig) readRestrictions(keys *reader) {
	g.noSnippets = !keys.flagOr(allowSnippets, g.ConfigMap == model.ObjectName{})
	words := strings.Split(keys.text("annotation-value-word-blocklist"), ",")
	g.blockedWords = slices.DeleteFunc(words, func(word string) bool { return word == "" })
}

// restricted reports the annotations that the administrator has forbidden. A blocked word closes the Ingress.
func (r *reader) restricted() {
	if r.class == nil {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, ours := strings.CutPrefix(key, AnnotationPrefix)
		has := func(word string) bool { return strings.Contains(r.annotations[key], word) }
		if at := slices.IndexFunc(r.class.blockedWords, has); ours && at >= 0 {
			r.close(name, "annotation-value-word-blocklist forbids %.50q", r.class.blockedWords[at])
			if r.Canary != nil {
				r.Canary.Forbidden = true
			}
		}

		if r.mainDecides(name) {
			continue
		}
		if ours && r.class.noSnippets && slices.Contains(snippetNames, name) && r.text(name) != "" {
			r.problem(name, `minato applies it, but ingress-nginx does not without %s: "true"`, allowSnippets)
			r.Findings[len(r.Findings)-1].Code = model.SnippetForbidden
		}
	}
}

// mayOpen returns an error if snippets are forbidden. Those that change headers or refuse requests still work then, but
// none may let a request in.
func (r *reader) mayOpen() error {
	if r.class != nil && r.class.noSnippets {
		return errors.New(`it needs the key ` + allowSnippets + `: "true"`)
	}
	return nil
}
