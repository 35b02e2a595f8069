package nginx

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// annotationRestrictions holds the ConfigMap settings with which an administrator restricts annotations.
type annotationRestrictions struct {
	snippetsForbidden bool // snippets may not grant access
	snippetsRefused   bool // the key says so itself, so no snippet may be applied
	blockedWords      []string
}

const allowSnippetsKey = "allow-snippet-annotations"

// readAnnotationRestrictions reads allow-snippet-annotations and annotation-value-word-blocklist. Snippets are allowed
// by default only if the class has no ConfigMap.
func (g *GlobalConfig) readAnnotationRestrictions(keys *reader) {
	allowedByDefault := g.ConfigMap == model.ObjectName{}
	g.snippetsForbidden = !keys.getBoolOr(allowSnippetsKey, allowedByDefault)
	g.snippetsRefused = isFalse(keys.getRaw(allowSnippetsKey))

	words := strings.Split(keys.getString("annotation-value-word-blocklist"), ",")
	g.blockedWords = slices.DeleteFunc(words, func(word string) bool { return word == "" })
}

// checkForbiddenAnnotations reports the annotations that the administrator has forbidden. An annotation that contains a
// word from annotation-value-word-blocklist makes the Ingress fail closed, and so does a refused snippet.
func (r *reader) checkForbiddenAnnotations() {
	if r.takenOverClass == nil {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, hasPrefix := strings.CutPrefix(key, AnnotationPrefix)
		if !hasPrefix {
			continue
		}

		isInValue := func(word string) bool { return strings.Contains(r.annotations[key], word) }
		if i := slices.IndexFunc(r.takenOverClass.blockedWords, isInValue); i >= 0 {
			r.failClosed(name, "annotation-value-word-blocklist forbids %.50q", r.takenOverClass.blockedWords[i])
			if r.Canary != nil {
				r.Canary.Forbidden = true
			}
		}

		// A canary's snippets are never applied, so they need no finding.
		if r.isInheritedByCanary(name) {
			continue
		}
		if !r.takenOverClass.snippetsForbidden || !slices.Contains(snippetKeys, name) || r.getString(name) == "" {
			continue
		}

		if r.takenOverClass.snippetsRefused {
			r.failClosed(name, `the class has %s: "false"`, allowSnippetsKey)
			r.ServerSnippet = nil // it would apply to the paths of other Ingresses
			continue
		}
		r.reportProblem(name, `minato applies it, but ingress-nginx does not without %s: "true"`, allowSnippetsKey)
		r.Findings[len(r.Findings)-1].Code = model.SnippetForbidden
	}
}

// checkSnippetsAllowed returns an error if the class forbids snippets. Call it only for directives that can grant
// access, such as "satisfy any". Directives that change headers or reject requests are applied regardless.
func (r *reader) checkSnippetsAllowed() error {
	if r.takenOverClass != nil && r.takenOverClass.snippetsForbidden {
		return errors.New(`it needs the key ` + allowSnippetsKey + `: "true"`)
	}
	return nil
}
