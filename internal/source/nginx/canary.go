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

// canaryAnnotationPattern matches the names that ingress-nginx reads from a canary. They choose its requests and its endpoints,
// or they apply to the whole host.
var canaryAnnotationPattern = regexp.MustCompile(`^(canary.*|` + canaryBehaviorAnnotation +
	`|upstream-hash-by.*|load-balance|service-upstream|auth-tls-.*|proxy-ssl-.*)$`)

// AppliesToCanary reports whether an annotation has an effect on a canary. A canary inherits all other settings from
// its main Ingress.
func AppliesToCanary(annotation string) bool {
	name, ours := strings.CutPrefix(annotation, AnnotationPrefix)
	return ours && canaryAnnotationPattern.MatchString(name)
}

func isCanary(annotations map[string]string) bool {
	value := annotations[AnnotationPrefix+"canary"]
	if value == "" {
		return false
	}
	on, _ := strconv.ParseBool(value) // reader.readCanary reports an invalid value
	return on
}

// effectiveAnnotations returns the annotations without those that have no effect because the Ingress is a canary.
func effectiveAnnotations(all map[string]string) map[string]string {
	if !isCanary(all) {
		return all
	}

	effective := maps.Clone(all)
	maps.DeleteFunc(effective, func(key, _ string) bool { return !AppliesToCanary(key) })
	return effective
}

// isInheritedByCanary reports whether the Ingress is a canary that inherits the setting with this name.
func (r *reader) isInheritedByCanary(name string) bool {
	return r.Canary != nil && !canaryAnnotationPattern.MatchString(name)
}

func (r *reader) readCanary() {
	c := &model.Canary{
		Header:         r.getString("canary-by-header"),
		HeaderValue:    r.getString("canary-by-header-value"),
		HeaderPattern:  r.getString("canary-by-header-pattern"),
		Cookie:         r.getString("canary-by-cookie"),
		Total:          max(100, r.getInt("canary-weight-total", 1<<30, 100)),
		IgnoreAffinity: r.getEnum(canaryBehaviorAnnotation, "sticky", "legacy") == "legacy",
	}

	c.Weight = min(r.getInt("canary-weight", math.MaxInt32, 0), c.Total)

	if !r.getBool("canary") {
		if c.IgnoreAffinity {
			r.reportHint(canaryBehaviorAnnotation, "it has no effect on a main Ingress; put it on the canary Ingress")
			r.Findings[len(r.Findings)-1].Cause.Kind = model.KindCanaryBehavior
		}
		return
	}

	if _, err := regexp.Compile(c.HeaderPattern); err != nil {
		r.reportProblem("canary-by-header-pattern", "%s", redact.ParseError(err))
		c.Header, c.HeaderPattern = "", ""
	}
	r.Canary = c
}
