package nginx

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// Protection holds the settings of a ConfigMap that protects the rules of Gateway API routes.
type Protection struct {
	Access  *model.AccessControl // may be nil; it has no passwords yet
	Limits  *model.RateLimits    // may be nil
	MaxBody int64
	// Problem says why the ConfigMap is unusable, which closes the rules. The other fields are then zero.
	Problem string
}

// ParseProtection parses the data of a ConfigMap in the given namespace. Its keys are names of annotations without
// AnnotationPrefix. An Ingress ignores some mistakes, as ingress-nginx does. Here every mistake is a Problem, because
// the only purpose of the ConfigMap is to protect.
func ParseProtection(namespace string, data map[string]string) Protection {
	if len(data) == 0 {
		return Protection{Problem: "it has no keys"}
	}

	r := reader{
		Settings:       Settings{HandledAnnotations: map[string]bool{}},
		configMapTitle: "the ConfigMap",
		namespace:      namespace,
		annotations:    make(map[string]string, len(data)),
	}
	for key, value := range data {
		r.annotations[AnnotationPrefix+key] = strings.TrimSpace(value) // a YAML block or a file ends with a newline
	}

	r.readMaxBody(0)
	r.readRateLimits()
	r.setAccess(r.readRangesAndBasicAuth())

	if problem := r.firstProtectionProblem(data); problem != "" {
		return Protection{Problem: problem}
	}
	return Protection{Access: r.Policy.Access, Limits: r.Policy.Limits, MaxBody: r.Policy.MaxBody}
}

// firstProtectionProblem describes the first mistake in the data that r has read, or returns "" if there is none.
func (r *reader) firstProtectionProblem(data map[string]string) string {
	asksForPassword := r.Policy.Access != nil && r.Policy.Access.Basic != nil
	hasLimitKey := data["limit-rps"] != "" || data["limit-rpm"] != "" || data["limit-connections"] != ""
	for _, key := range slices.Sorted(maps.Keys(data)) {
		switch {
		case !r.HandledAnnotations[AnnotationPrefix+key]:
			return fmt.Sprintf("key %s is unknown", key)
		case strings.TrimSpace(data[key]) == "": // for example, a template has left out the value
			return fmt.Sprintf("key %s is empty", key)
		case strings.HasPrefix(key, "auth-") && !asksForPassword:
			return fmt.Sprintf("key %s needs the keys auth-type and auth-secret", key)
		case strings.HasPrefix(key, "limit-") && !hasLimitKey: // limit-allowlist is easily mistaken for an allowlist
			return fmt.Sprintf("key %s needs the key limit-rps, limit-rpm or limit-connections", key)
		}
	}

	if len(r.FailClosedReasons) > 0 {
		return "invalid key " + strings.TrimPrefix(r.FailClosedReasons[0], AnnotationPrefix)
	}
	if len(r.Findings) > 0 {
		return r.Findings[0].Text
	}
	if len(data) == 1 && data["satisfy"] != "" {
		return "it has no key but satisfy, which protects nothing"
	}
	return ""
}
