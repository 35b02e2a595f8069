package nginx

import (
	"maps"
	"math"
	"regexp"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

const canaryBehaviorAnnotation = "affinity-canary-behavior"

// canaryAnnotationPattern matches the annotations that ingress-nginx reads from a canary Ingress. They either select
// the canary's requests and endpoints, or apply to the whole host.
var canaryAnnotationPattern = regexp.MustCompile(`^(canary.*|` + canaryBehaviorAnnotation +
	`|upstream-hash-by.*|load-balance|service-upstream|auth-tls-.*|proxy-ssl-.*)$`)

// AppliesToCanary reports whether an annotation has an effect on a canary. A canary inherits all other settings from
// its main Ingress.
func AppliesToCanary(annotation string) bool {
	name, hasPrefix := strings.CutPrefix(annotation, AnnotationPrefix)
	return hasPrefix && canaryAnnotationPattern.MatchString(name)
}

func isCanary(annotations map[string]string) bool {
	value := annotations[AnnotationPrefix+"canary"]
	if value == "" {
		return false
	}
	enabled, _ := strconv.ParseBool(value) // readCanary reports an invalid value
	return enabled
}

// effectiveAnnotations returns the annotations that have an effect. For a canary, it leaves out the inherited settings.
func effectiveAnnotations(annotations map[string]string) map[string]string {
	if !isCanary(annotations) {
		return annotations
	}

	effective := maps.Clone(annotations)
	maps.DeleteFunc(effective, func(key, _ string) bool { return !AppliesToCanary(key) })
	return effective
}

// isInheritedByCanary reports whether the Ingress is a canary that takes the named setting from its main Ingress.
func (r *reader) isInheritedByCanary(name string) bool {
	return r.Canary != nil && !canaryAnnotationPattern.MatchString(name)
}

// readCanary reads the canary-* annotations. They are validated even if the Ingress is not a canary.
func (r *reader) readCanary() {
	canary := &model.Canary{
		Header:         r.getString("canary-by-header"),
		HeaderValue:    r.getString("canary-by-header-value"),
		HeaderPattern:  r.getString("canary-by-header-pattern"),
		Cookie:         r.getString("canary-by-cookie"),
		WeightTotal:    max(100, r.getInt("canary-weight-total", 1<<30, 100)),
		IgnoreAffinity: r.getEnum(canaryBehaviorAnnotation, "sticky", "legacy") == "legacy",
	}
	canary.Weight = min(r.getInt("canary-weight", math.MaxInt32, 0), canary.WeightTotal)

	if !r.getBool("canary") {
		if canary.IgnoreAffinity {
			r.reportHint(canaryBehaviorAnnotation, "it has no effect on a main Ingress; put it on the canary Ingress")
			// Tag the hint just added. Package route/ingress removes the hint if a canary of this Ingress has the annotation
			// too.
			r.Findings[len(r.Findings)-1].Cause.Kind = model.KindCanaryBehavior
		}
		return
	}

	// An invalid pattern turns off routing by header. The cookie and the weight still apply.
	if _, err := compileAnnotationRegex(canary.HeaderPattern); err != nil {
		r.reportProblem("canary-by-header-pattern", "%s", redact.ParseError(err))
		canary.Header = ""
		canary.HeaderPattern = ""
	}
	r.Canary = canary
}
