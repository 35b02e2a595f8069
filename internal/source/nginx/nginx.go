// Package nginx parses the annotations, ConfigMap and flags of ingress-nginx into typed settings. It is pure and never
// fails. An invalid value becomes a Finding, and if the value was meant to restrict access, the Ingress fails closed.
//
// Names, defaults and valid values follow ingress-nginx 1.15. Values are never pasted into a configuration template, so
// a value can only express what its Go type allows.
//
// The files, in reading order:
//
//	nginx.go      the settings of an Ingress, and the getters for simple values
//	route.go      paths, redirects, headers and backends
//	canary.go     canaries, and the annotations that they inherit
//	access.go     CORS, rate limits and access control
//	ranges.go     lists of IP ranges
//	htpasswd.go   password files, with descrypt.go
//	snippet.go    snippets: their blocks (compile.go), steps (steps.go) and settings (directives.go)
//	configmap.go  the ConfigMap of ingress-nginx, which applies to all Ingresses of a class
//	parameters.go the ConfigMap keys that also work as parameters of minato's own classes and Gateways
//	protection.go the annotations that also protect a Gateway API route, as the keys of a ConfigMap
//	restrict.go   the ConfigMap keys that restrict annotations
//	validation.go the values that ingress-nginx rejects
//	template.go   strings with nginx variables
package nginx

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// AnnotationPrefix is the default prefix of the ingress-nginx annotations.
const AnnotationPrefix = "nginx.ingress.kubernetes.io/"

// Settings holds the parsed annotations of an Ingress.
type Settings struct {
	Policy      model.RoutePolicy
	UseRegex    bool // the paths are regular expressions
	Canary      *model.Canary
	Aliases     []string // additional hostnames, from server-alias
	WWWRedirect bool     // requests for the host with "www." are redirected to the one without it, or the reverse
	// Passthrough is true if the backend terminates TLS. In ingress-nginx, this needs --enable-ssl-passthrough.
	Passthrough          bool
	FailClosedReasons    []string        // access restrictions that cannot be enforced, each as "ANNOTATION (REASON)"
	FailsWholeHostClosed bool            // the failure affects all paths of the Ingress's hosts, not only its own
	ServerSnippet        *model.Snippet  // nil if there is no usable server-snippet
	Findings             model.Findings  // worded for the owner of the Ingress
	HandledAnnotations   map[string]bool // keys of the annotations that this package has read
}

// ParseAnnotations parses the annotations of an Ingress in the given namespace. class is the configuration of a class
// that was taken over from ingress-nginx, or nil for one of minato's own classes. Annotations that this package does
// not know are missing from Settings.HandledAnnotations.
func ParseAnnotations(class *GlobalConfig, namespace string, annotations map[string]string) Settings {
	r := reader{takenOverClass: class, namespace: namespace, Settings: Settings{HandledAnnotations: map[string]bool{}}}
	r.annotations = effectiveAnnotations(annotations)

	r.collectSnippetVariables()
	r.readRewrite()
	r.readRedirects()
	r.readBackendOptions()
	r.readTLSPolicy()
	r.readBodyOptions()
	r.readHeaderOptions()
	r.readMirror()
	r.readCustomErrors()
	r.readAffinity()
	r.readCanary()
	r.readCORS()
	r.readResponseRate()
	r.readRateLimits()
	r.readAccessControl()
	r.Policy.SkipAccessLog = !r.getBoolOr("enable-access-log", true)
	r.readSnippets()

	// The checks below look at all annotations, even those that a canary does not use, because ingress-nginx may reject a
	// canary for an invalid value in any of them.
	r.annotations = annotations
	r.checkForbiddenAnnotations()
	r.reportRejectedValues()
	return r.Settings
}

// unsupportedAnnotations lists the annotations that work in ingress-nginx, but that minato ignores. Access restrictions
// are not listed, because they are never ignored. Each name has a space on both sides.
const unsupportedAnnotations = " " +
	"enable-opentelemetry enable-rewrite-log fastcgi-index fastcgi-params-configmap " +
	"http2-push-preload opentelemetry-operation-name opentelemetry-trust-incoming-span "

// IsUnsupported reports whether an annotation works in ingress-nginx but has no effect in minato.
func IsUnsupported(annotation string) bool {
	name, hasPrefix := strings.CutPrefix(annotation, AnnotationPrefix)
	return hasPrefix && strings.Contains(unsupportedAnnotations, " "+name+" ")
}

// reader parses annotations, or the keys of a ConfigMap, into Settings. Its methods take names without
// AnnotationPrefix. Every getter marks its annotation as handled.
type reader struct {
	Settings
	takenOverClass *GlobalConfig // settings of the ingress-nginx that minato replaces; nil for minato's own classes
	configMapTitle string        // names the ConfigMap in messages; empty when reading annotations
	// rejectsUnsupportedLists is true if the caller rejects a list, such as ssl-ciphers, that has no supported entry. The
	// reader then does not report that minato falls back to its defaults.
	rejectsUnsupportedLists bool
	namespace               string
	annotations             map[string]string
	namesWithFindings       []string            // annotations that already have a finding
	displayValues           map[string]string   // cached results of displayValue
	snippetVariables        map[string]string   // maps each variable that snippets define to its model.Template name
	authSteps               []model.SnippetStep // steps of the auth-snippet, such as "if" and "return"
}

// getString is like getRaw, but trims surrounding whitespace.
func (r *reader) getString(name string) string {
	return strings.TrimSpace(r.getRaw(name))
}

// getRaw returns the value of an annotation. If that is missing or empty, it returns the class's default, or "".
func (r *reader) getRaw(name string) string {
	if len(r.annotations) == 0 { // fast path: avoid building the prefixed key for each of about 100 annotations
		return r.classDefault(name)
	}

	value, isSet := r.annotations[AnnotationPrefix+name]
	if isSet {
		r.HandledAnnotations[AnnotationPrefix+name] = true
	}
	return cmp.Or(value, r.classDefault(name))
}

// isConfigMap reports whether the reader reads the keys of a ConfigMap instead of annotations.
func (r *reader) isConfigMap() bool { return r.configMapTitle != "" }

// classDefault returns the default for an annotation from the ConfigMap of the class, or "" if there is none.
func (r *reader) classDefault(name string) string {
	if r.takenOverClass == nil {
		return ""
	}
	return r.takenOverClass.annotationDefaults[name]
}

// markHandled accepts annotations that need no action, so that they are not reported as ignored.
func (r *reader) markHandled(names ...string) {
	for _, name := range names {
		r.getString(name)
	}
}

// reportProblem adds a finding about the value of an annotation or ConfigMap key.
func (r *reader) reportProblem(name, format string, args ...any) {
	subject := "annotation " + AnnotationPrefix + name
	if r.isConfigMap() {
		subject = "key " + name + " of " + r.configMapTitle
	} else if r.takenOverClass != nil && r.annotations[AnnotationPrefix+name] == "" {
		subject = "key " + name + " of " + r.takenOverClass.configMapTitle()
	}

	value := r.displayValue(name)
	if !strings.HasSuffix(name, "-snippet") { // never show a snippet, because any argument may be a credential
		subject += fmt.Sprintf(" is %q", value)
	}

	message := redact.Text(fmt.Sprintf(format, args...))
	r.namesWithFindings = append(r.namesWithFindings, name)
	r.Findings = append(r.Findings, model.ValueInvalid.Findingf("%s: %s", subject, message))
}

// urlAnnotationPattern matches the names of annotations whose value is a single URL.
var urlAnnotationPattern = regexp.MustCompile(`-(url|signin|redirect|redirect-from|redirect-to|target|root|page)$`)

// hostAnnotationPattern matches the names of annotations whose value contains hostnames. Their values need redacting,
// because users sometimes write "user:password@host".
var hostAnnotationPattern = regexp.MustCompile(`(host|-alias|-domain|-origin|-ssl-name)$`)

// displayValue returns the value of an annotation for use in a finding, with credentials redacted. The result is
// truncated and cached, because a long list can cause a finding for each of its entries.
func (r *reader) displayValue(name string) string {
	const maxLength = 300
	if value, ok := r.displayValues[name]; ok {
		return value
	}

	value := r.getRaw(name)
	switch {
	// The value may be a secret, depending on the header that canary-by-header names.
	case name == "canary-by-header-value", name == "canary-by-header-pattern":
		value = redact.Value(r.getString("canary-by-header"), value)
	case urlAnnotationPattern.MatchString(name), hostAnnotationPattern.MatchString(name):
		value = redact.URL(value)
	default:
		value = redact.Text(value)
	}
	if len(value) > maxLength {
		value = strings.ToValidUTF8(value[:maxLength], "") + "..."
	}

	if r.displayValues == nil {
		r.displayValues = map[string]string{}
	}
	r.displayValues[name] = value
	return value
}

// reportHint is like reportProblem, for a value that is just as wrong in ingress-nginx. Such a finding does not count
// as a difference that migrating to minato would introduce.
func (r *reader) reportHint(name, format string, args ...any) {
	r.reportProblem(name, format, args...)
	r.Findings[len(r.Findings)-1].AlsoInReplaced = true
}

// failClosed makes the Ingress reject all requests, because an annotation that restricts access cannot be enforced.
func (r *reader) failClosed(name, format string, args ...any) {
	reason := redact.Text(fmt.Sprintf(format, args...))
	r.FailClosedReasons = append(r.FailClosedReasons, AnnotationPrefix+name+" ("+reason+")")
}

func (r *reader) getBool(name string) bool {
	return r.getBoolOr(name, false)
}

// getBoolOr returns a boolean annotation, or fallback if it is not set. An invalid value is reported and replaced by
// the default. As in ingress-nginx, surrounding spaces make a value invalid.
func (r *reader) getBoolOr(name string, fallback bool) bool {
	value := r.getRaw(name)
	if value == "" {
		return fallback
	}
	if enabled, err := strconv.ParseBool(value); err == nil {
		return enabled
	}

	r.reportHint(name, `write "true" or "false"`)
	if enabled, err := strconv.ParseBool(r.classDefault(name)); err == nil {
		return enabled
	}
	return fallback
}

// getInt returns an integer annotation between 0 and maxValue, or fallback if it is not set. An invalid value is
// reported and replaced by the default.
func (r *reader) getInt(name string, maxValue, fallback int) int {
	value := r.getString(name)
	if value == "" {
		return fallback
	}

	const advice = "write a whole number from 0 to %d"
	n, err := strconv.Atoi(value)
	// ingress-nginx also uses the default for a non-numeric value. So that case gets a hint instead of a problem.
	switch {
	case err != nil:
		r.reportHint(name, advice, maxValue)
	case n < 0 || n > maxValue:
		r.reportProblem(name, advice, maxValue)
	default:
		return n
	}

	n, err = strconv.Atoi(r.classDefault(name))
	if err == nil && n >= 0 && n <= maxValue {
		return n
	}
	return fallback
}

// getEnum returns the option that equals the annotation, ignoring case, or the first option if the annotation is not
// set. An invalid value is reported and replaced by the default.
func (r *reader) getEnum(name string, options ...string) string {
	value := r.getString(name)
	if value == "" {
		return options[0]
	}
	for _, option := range options {
		if strings.EqualFold(option, value) {
			return option
		}
	}

	r.reportHint(name, "write one of %s", strings.Join(options, ", "))
	classDefault := strings.TrimSpace(r.classDefault(name))
	if slices.Contains(options, classDefault) {
		return classDefault
	}
	return options[0]
}

// getSize returns a size annotation in bytes, or 0 if it is not set. An invalid value is reported and replaced by the
// class's default, or else by fallback.
func (r *reader) getSize(name string, fallback int64) int64 {
	if size, ok := parseSize(r.getString(name)); ok {
		return size
	}

	r.reportHint(name, `write a size like "8m", or "0" for no limit`)
	classDefault := r.classDefault(name)
	if size, ok := parseSize(classDefault); ok && classDefault != "" {
		return size
	}
	return fallback
}

// parseSize parses an nginx size such as "8m". The suffixes k, m and g are powers of 1024. An empty string means 0.
func parseSize(text string) (size int64, ok bool) {
	text = strings.ToLower(strings.TrimSpace(text))
	if text == "" {
		return 0, true
	}

	digits := strings.TrimRight(text, "bkmg")
	unit := text[len(digits):]
	var shift int
	switch unit {
	case "", "b":
	case "k":
		shift = 10
	case "m":
		shift = 20
	case "g":
		shift = 30
	default:
		return 0, false
	}

	// Limit the bits of the number, so that the shift cannot overflow.
	n, err := strconv.ParseUint(digits, 10, 62-shift)
	if err != nil {
		return 0, false
	}
	return int64(n) << shift, true
}

// getList returns the entries of an annotation that are separated by commas or whitespace.
func (r *reader) getList(name string) []string {
	return strings.FieldsFunc(r.getString(name), func(c rune) bool { return strings.ContainsRune(", \t\r\n", c) })
}
