package nginx

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// annotationRestrictions are the keys by which an administrator limits the annotations of Ingresses.
type annotationRestrictions struct {
	snippetsForbidden bool
	blockedWords      []string
}

const allowSnippetsKey = "allow-snippet-annotations"

// readRestrictions reads the keys that limit annotations. If the ConfigMap is unknown, snippets count as allowed.
func (g *GlobalConfig) readRestrictions(keys *reader) {
	g.snippetsForbidden = !keys.getBoolOr(allowSnippetsKey, g.ConfigMap == model.ObjectName{})
	words := strings.Split(keys.getString("annotation-value-word-blocklist"), ",")
	g.blockedWords = slices.DeleteFunc(words, func(word string) bool { return word == "" })
}

// checkRestrictions reports the annotations that the administrator has forbidden. A blocked word closes the Ingress.
func (r *reader) checkRestrictions() {
	if r.class == nil {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, ours := strings.CutPrefix(key, AnnotationPrefix)
		has := func(word string) bool { return strings.Contains(r.annotations[key], word) }
		if at := slices.IndexFunc(r.class.blockedWords, has); ours && at >= 0 {
			r.failClosed(name, "annotation-value-word-blocklist forbids %.50q", r.class.blockedWords[at])
			if r.Canary != nil {
				r.Canary.Forbidden = true
			}
		}

		if r.isInheritedByCanary(name) {
			continue
		}
		if ours && r.class.snippetsForbidden && slices.Contains(snippetNames, name) && r.getString(name) != "" {
			r.reportProblem(name, `minato applies it, but ingress-nginx does not without %s: "true"`, allowSnippetsKey)
			r.Findings[len(r.Findings)-1].Code = model.SnippetForbidden
		}
	}
}

// checkSnippetsAllowed returns an error if snippets are forbidden. Those that change headers or refuse requests still work then, but
// none may let a request in.
func (r *reader) checkSnippetsAllowed() error {
	if r.class != nil && r.class.snippetsForbidden {
		return errors.New(`it needs the key ` + allowSnippetsKey + `: "true"`)
	}
	return nil
}
