package cause

import (
	"strings"

	"minato/internal/model"
)

// DiagnoseLiteralPattern says so if a path looks like a pattern, but is compared character by character; the cause is
// empty otherwise. start is the part before the pattern.
func DiagnoseLiteralPattern(of model.ObjectRef, path string, t model.PathType) (d model.Finding, start string) {
	at := strings.IndexAny(path, "*(")
	if at < 0 || t == model.PathRegex || !strings.ContainsAny(path, "*|+") {
		return d, ""
	}

	start = strings.TrimSuffix(strings.TrimSuffix(path[:at], "?"), ".")
	prefix := "/" + strings.Trim(start, "/")
	d = model.PathLiteral.Findingf("the path %s of %s is no pattern: it is compared literally", path, of)
	switch expression := strings.Contains(path, "(") || strings.Contains(path, ".*"); {
	case of.Kind != "Ingress" && expression:
		d.Fix = "set `type: RegularExpression`, or write " + prefix + " with `type: PathPrefix`"
	case of.Kind != "Ingress":
		d.Fix = "write " + prefix + " with `type: PathPrefix`, which matches everything below it"
	case expression:
		d.Fix = "add the annotation nginx.ingress.kubernetes.io/use-regex: \"true\", or write " + prefix +
			" with `pathType: Prefix`"
	default:
		d.Fix = "write " + prefix + " with `pathType: Prefix`, which matches everything below it"
	}
	return d, start
}
