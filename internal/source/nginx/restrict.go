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
	snippetsForbidden bool
	blockedWords      []string
}

const allowSnippetsKey = "allow-snippet-annotations"

// readAnnotationRestrictions reads the keys that restrict annotations. If the class has no ConfigMap, snippets are allowed by
// default.
func (g *GlobalConfig) readAnnotationRestrictions(keys *reader) {
	allowedByDefault := g.ConfigMap == model.ObjectName{}
	g.snippetsForbidden = !keys.getBoolOr(allowSnippetsKey, allowedByDefault)

	words := strings.Split(keys.getString("annotation-value-word-blocklist"), ",")
	g.blockedWords = slices.DeleteFunc(words, func(word string) bool { return word == "" })
}

// checkForbiddenAnnotations reports the annotations that the administrator has forbidden. A blocked word makes the Ingress fail
// closed.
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

		// Report a snippet that minato applies although the class forbids snippets. A canary does not use its snippets.
		if r.isInheritedByCanary(name) {
			continue
		}
		if r.takenOverClass.snippetsForbidden && slices.Contains(snippetKeys, name) && r.getString(name) != "" {
			r.reportProblem(name, `minato applies it, but ingress-nginx does not without %s: "true"`, allowSnippetsKey)
			r.Findings[len(r.Findings)-1].Code = model.SnippetForbidden
		}
	}
}

// checkSnippetsAllowed returns an error if the class forbids snippets. Call it for directives that could let a request
// in. Directives that change headers or reject requests work even if snippets are forbidden.
func (r *reader) checkSnippetsAllowed() error {
	if r.takenOverClass != nil && r.takenOverClass.snippetsForbidden {
		return errors.New(`it needs the key ` + allowSnippetsKey + `: "true"`)
	}
	return nil
}
