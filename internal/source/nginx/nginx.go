// Package nginx reads the annotations of ingress-nginx into typed data. It is pure, and never fails: an invalid value
// is a Problem, and if it was meant to keep requests out, the Ingress is Closed.
//
// Names, defaults and valid values are those of ingress-nginx 1.15. Nothing of it is a template: a value can only
// become what its type can say.
//
// The files, in reading order:
//
//	nginx.go      the settings of an Ingress, and the readers of simple values
//	route.go      paths, redirects, headers and backends
//	canary.go     canaries, and the annotations that they inherit
//	access.go     who may send requests, and how many
//	ranges.go     lists of addresses
//	htpasswd.go      files of passwords (descrypt.go)
//	snippet.go    snippets: their blocks (compile.go), steps (steps.go) and settings (directives.go)
//	configmap.go  the keys of its ConfigMap that protect all Ingresses
//	parameters.go some of these keys as parameters of minato's own classes and Gateways
//	restrict.go   the keys that limit annotations
//	validation.go the values that ingress-nginx refuses
//	template.go       text with variables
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

// AnnotationPrefix begins the names of the annotations.
const AnnotationPrefix = "nginx.ingress.kubernetes.io/"

// Settings is what the annotations of an Ingress ask for.
type Settings struct {
	Policy      model.RoutePolicy
	Regex       bool // the paths are regular expressions
	Canary      *model.Canary
	Aliases     []string // more names of the hosts
	WWWRedirect bool     // requests for the host with "www." are redirected to the one without it, or the reverse
	// Passthrough says that the backend ends TLS. In ingress-nginx, this needs the flag --enable-ssl-passthrough.
	Passthrough     bool
	FailClosed      []string        // annotations for protection that cannot be given, each with the reason
	FailClosedHosts bool            // some of Closed are for all paths of the hosts
	ServerSnippet   *model.Snippet  // the server-snippet; nil: none
	Findings        model.Findings  // worded for the owner of the Ingress
	Handled         map[string]bool // names of the annotations that are dealt with
}

// ParseAnnotations reads all annotations of an Ingress in a namespace, for a class that was taken over or, if class is
// nil, for one of minato's own. Those that are not in Settings.Handled are not known to this package.
func ParseAnnotations(class *GlobalConfig, namespace string, annotations map[string]string) Settings {
	r := reader{class: class, namespace: namespace, Settings: Settings{Handled: map[string]bool{}}}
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
	r.readRateLimits()
	r.readAccessControl()
	r.Policy.SkipAccessLog = !r.getBoolOr("enable-access-log", true)
	r.readSnippets()

	r.annotations = annotations // ingress-nginx may drop a canary for a value that it would never use
	r.checkRestrictions()
	r.reportRejectedValues()
	return r.Settings
}

// unsupportedAnnotations are the annotations that have an effect in ingress-nginx, but none here. Those for protection are not
// among them, because they are never ignored.
const unsupportedAnnotations = " " +
	"enable-opentelemetry enable-rewrite-log fastcgi-index fastcgi-params-configmap " +
	"http2-push-preload opentelemetry-operation-name opentelemetry-trust-incoming-span "

// IsUnsupported reports whether an annotation has an effect only in ingress-nginx.
func IsUnsupported(annotation string) bool {
	name, ours := strings.CutPrefix(annotation, AnnotationPrefix)
	return ours && strings.Contains(unsupportedAnnotations, " "+name+" ")
}

// reader collects the Settings. Its methods mark every annotation that they ask for as read.
type reader struct {
	Settings
	class            *GlobalConfig // nil unless the class was taken over
	configMapTitle   string        // its name, if the annotations are the keys of a ConfigMap
	noFallback       bool          // a list of which minato supports nothing is refused by the caller, which says so
	namespace        string
	annotations      map[string]string
	reportedNames    []string            // the names that have a finding
	displayValues    map[string]string   // see displayValue
	snippetVariables map[string]string   // see collectSnippetVariables
	authSteps        []model.SnippetStep // see readAuthSnippet
}

// getString returns a value without the spaces around it; empty if the annotation is not set.
func (r *reader) getString(name string) string { return strings.TrimSpace(r.getRaw(name)) }

// getRaw returns a value as it is. If the annotation is not set, it is the default of the class, or else empty.
func (r *reader) getRaw(name string) string {
	if len(r.annotations) == 0 { // the key would be allocated, for each of a hundred names
		return r.classDefault(name)
	}
	value, given := r.annotations[AnnotationPrefix+name]
	if given {
		r.Handled[AnnotationPrefix+name] = true
	}
	return cmp.Or(value, r.classDefault(name))
}

// classDefault returns the default of the class for an annotation; empty if there is none.
func (r *reader) classDefault(name string) string {
	if r.class == nil {
		return ""
	}
	return r.class.annotationDefaults[name]
}

// markHandled marks annotations that need nothing, because minato always does what they ask for.
func (r *reader) markHandled(names ...string) {
	for _, n := range names {
		r.getString(n)
	}
}

func (r *reader) reportProblem(name, format string, v ...any) {
	what := "annotation " + AnnotationPrefix + name
	if r.configMapTitle != "" {
		what = "key " + name + " of " + r.configMapTitle
	} else if r.class != nil && r.annotations[AnnotationPrefix+name] == "" {
		what = "key " + name + " of " + r.class.configMapTitle()
	}
	value := r.displayValue(name)
	if !strings.HasSuffix(name, "-snippet") { // any argument of a directive may be a credential
		what += fmt.Sprintf(" is %q", value)
	}

	r.reportedNames = append(r.reportedNames, name)
	r.Findings = append(r.Findings, model.ValueInvalid.Findingf("%s: %s", what, redact.Text(fmt.Sprintf(format, v...))))
}

// urlAnnotation matches the names whose value is one address.
var urlAnnotation = regexp.MustCompile(`-(url|signin|redirect|redirect-from|redirect-to|target|root|page)$`)

// hostAnnotation matches the names whose value has host names. People may put a login before them, without a scheme.
var hostAnnotation = regexp.MustCompile(`(host|-alias|-domain|-origin|-ssl-name)$`)

// displayValue returns a value for a finding, without its credentials. A long list may have a problem for each of its
// parts, so the result is short, and is computed once.
func (r *reader) displayValue(name string) string {
	const longest = 300
	if value, ok := r.displayValues[name]; ok {
		return value
	}

	value := r.getRaw(name)
	switch {
	case name == "canary-by-header-value", name == "canary-by-header-pattern":
		value = redact.Value(r.getString("canary-by-header"), value)
	case urlAnnotation.MatchString(name), hostAnnotation.MatchString(name):
		value = redact.URL(value)
	default:
		value = redact.Text(value)
	}

	if len(value) > longest {
		value = strings.ToValidUTF8(value[:longest], "") + "..."
	}

	if r.displayValues == nil {
		r.displayValues = map[string]string{}
	}

	r.displayValues[name] = value
	return value
}

// reportHint reports a problem that has the same result in ingress-nginx.
func (r *reader) reportHint(name, format string, v ...any) {
	r.reportProblem(name, format, v...)
	r.Findings[len(r.Findings)-1].Shared = true
}

// failClosed refuses all requests, because the protection by an annotation cannot be given.
func (r *reader) failClosed(name, format string, v ...any) {
	r.FailClosed = append(r.FailClosed, AnnotationPrefix+name+" ("+redact.Text(fmt.Sprintf(format, v...))+")")
}

// getBool returns false if the annotation is not set.
func (r *reader) getBool(name string) bool { return r.getBoolOr(name, false) }

// getBoolOr reads a boolean. As in ingress-nginx, a value with spaces around it is invalid.
func (r *reader) getBoolOr(name string, otherwise bool) bool {
	s := r.getRaw(name)
	if s == "" {
		return otherwise
	}
	on, err := strconv.ParseBool(s)
	if err != nil {
		r.reportHint(name, `write "true" or "false"`)
		if on, err = strconv.ParseBool(r.classDefault(name)); err == nil {
			return on
		}
		return otherwise
	}
	return on
}

// getInt returns a whole number between 0 and most, and the default if the annotation is not set.
func (r *reader) getInt(name string, most, otherwise int) int {
	s := r.getString(name)
	if s == "" {
		return otherwise
	}

	n, err := strconv.Atoi(s)
	report := r.reportProblem
	if err != nil {
		report = r.reportHint
	}

	if err != nil || n < 0 || n > most {
		report(name, "write a whole number from 0 to %d", most)
		if n, err = strconv.Atoi(r.classDefault(name)); err == nil && n >= 0 && n <= most {
			return n
		}
		return otherwise
	}
	return n
}

// getEnum returns one of the options, and the first one if the annotation is not set. Upper and lower case are the same.
func (r *reader) getEnum(name string, options ...string) string {
	s := r.getString(name)
	if s == "" {
		return options[0]
	}
	i := slices.IndexFunc(options, func(o string) bool { return strings.EqualFold(o, s) })
	if i < 0 {
		r.reportHint(name, "write one of %s", strings.Join(options, ", "))
		i = max(0, slices.Index(options, strings.TrimSpace(r.classDefault(name))))
	}
	return options[i]
}

// getSize returns 0 if the annotation is not set. For an invalid value, it returns the default of the class, or otherwise.
func (r *reader) getSize(name string, otherwise int64) int64 {
	n, ok := parseSize(r.getString(name))
	if ok {
		return n
	}
	r.reportHint(name, `write a size like "8m", or "0" for no limit`)
	if n, ok = parseSize(r.classDefault(name)); ok && r.classDefault(name) != "" {
		return n
	}
	return otherwise
}

// parseSize reads a size as nginx writes it: a number with k, m or g of 1024. An empty text is 0.
func parseSize(text string) (size int64, ok bool) {
	s := strings.ToLower(strings.TrimSpace(text))
	if s == "" {
		return 0, true
	}

	digits := strings.TrimRight(s, "bkmg")
	shift := 0
	switch s[len(digits):] {
	case "", "b":
	case "k":
		shift = 10
	case "m":
		shift = 20
	case "g":
		shift = 30
	default:
		digits = ""
	}

	n, err := strconv.ParseUint(digits, 10, 62-shift)
	if err != nil {
		return 0, false
	}
	return int64(n) << shift, true
}

// getList returns the parts of a value between commas.
func (r *reader) getList(name string) []string {
	return strings.FieldsFunc(r.getString(name), func(c rune) bool { return strings.ContainsRune(", \t\r\n", c) })
}
