package cause

import (
	"strings"

	"minato/internal/model"
)

// DiagnoseLiteralPattern reports a path such as "/api/*", which looks like a pattern but is compared literally. The
// finding is empty for other paths. start is the part before the pattern, here "/api/".
func DiagnoseLiteralPattern(
	object model.ObjectRef, path string, t model.PathType,
) (finding model.Finding, start string) {
	patternIndex := strings.IndexAny(path, "*(")
	if patternIndex < 0 || t == model.PathRegex || !strings.ContainsAny(path, "*|+") {
		return finding, ""
	}

	// Cut the path at the pattern, and drop the "." or "?" before it: "/api/.*" gives "/api/".
	start = strings.TrimSuffix(strings.TrimSuffix(path[:patternIndex], "?"), ".")
	prefix := "/" + strings.Trim(start, "/")
	finding = model.PathLiteral.Findingf("the path %s of %s is not a pattern: it is compared literally", path, object)
	switch looksLikeRegexp := strings.Contains(path, "(") || strings.Contains(path, ".*"); {
	case object.Kind != "Ingress" && looksLikeRegexp:
		finding.Fix = "set `type: RegularExpression`, or write " + prefix + " with `type: PathPrefix`"
	case object.Kind != "Ingress":
		finding.Fix = "write " + prefix + " with `type: PathPrefix`, which matches everything below it"
	case looksLikeRegexp:
		finding.Fix = "add the annotation nginx.ingress.kubernetes.io/use-regex: \"true\", or write " + prefix +
			" with `pathType: Prefix`"
	default:
		finding.Fix = "write " + prefix + " with `pathType: Prefix`, which matches everything below it"
	}
	return finding, start
}
