// Package annotation parses the minato.io annotations that users set. A single table lists their keys, their types and
// the kinds of objects on which they are valid. All annotations therefore accept the same syntax and report mistakes in
// the same way.
package annotation

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/typo"
)

const domain = "minato.io"

// valueType is the syntax of an annotation's value.
type valueType int

const (
	typeString valueType = iota
	typeBool
	typeDuration
)

// definition describes one known annotation.
type definition struct {
	key       string
	valueType valueType
	allowedOn allowedKinds
}

// allowedKinds lists the kinds of objects on which an annotation has an effect.
type allowedKinds struct {
	kinds []string // nil means all kinds
	hint  string   // tells the user where to move a misplaced annotation
}

var (
	onAnyObject = allowedKinds{}
	onService   = allowedKinds{
		kinds: []string{"Service"},
		hint:  "put it on a Service, or into a Gateway's spec.infrastructure.annotations",
	}
	onGatewayAPI = allowedKinds{
		kinds: []string{model.KindGateway, model.KindListenerSet, model.KindHTTPRoute, model.KindGRPCRoute,
			model.KindTLSRoute, model.KindTCPRoute, model.KindUDPRoute},
		hint: "put it on a route, a Gateway or a ListenerSet",
	}
)

var definitions = []definition{
	{model.DrainAnnotation, typeDuration, onService},
	{model.DSRAnnotation, typeBool, onService},
	{model.LastAddressAnnotation, typeBool, onService},
	{model.LastResortAnnotation, typeBool, onService},
	{model.ServeUnprotectedAnnotation, typeBool, onGatewayAPI},
	{model.IgnoreAnnotation, typeString, onAnyObject},
}

// Values holds the parsed values of the valid annotations of one object.
type Values struct {
	enabled   map[string]bool
	durations map[string]time.Duration
}

// Enabled reports whether a boolean annotation is true.
func (v Values) Enabled(key string) bool { return v.enabled[key] }

// Duration returns the value of a duration annotation, and whether it is set.
func (v Values) Duration(key string) (time.Duration, bool) {
	duration, ok := v.durations[key]
	return duration, ok
}

// Parse parses the annotations of an object of the given kind. It returns a finding for each annotation that has a
// misspelled key or an invalid value, or is on the wrong kind. Other unknown keys are not reported, because they may be
// internal or belong to a later release.
func Parse(kind string, annotations map[string]string) (values Values, ignored []model.Finding) {
	for key, text := range annotations {
		if !mayBeMinatoKey(key) {
			continue
		}

		reason := values.addAnnotation(kind, key, strings.TrimSpace(text))
		if reason.Text != "" {
			ignored = append(ignored, IgnoredFinding(key, reason))
		}
	}

	slices.SortFunc(ignored, func(a, b model.Finding) int { return cmp.Compare(a.Text, b.Text) })
	return values, ignored
}

// IgnoredFinding returns a finding with the text "annotation KEY is ignored: REASON".
func IgnoredFinding(key string, reason model.Finding) model.Finding {
	reason.Text = "annotation " + key + " is ignored: " + reason.Text
	return reason.CausedBy(model.KindAnnotation, model.ObjectName{Name: key})
}

// mayBeMinatoKey reports whether key could be meant as a minato annotation. It lets Parse skip the typo search for the
// annotations of other tools.
func mayBeMinatoKey(key string) bool {
	prefix, _, _ := strings.Cut(key, "/")
	return strings.HasPrefix(key, "minato") || typo.IsSimilar(prefix, domain)
}

// addAnnotation validates and stores one annotation. It returns a finding if the annotation cannot be used, and the
// zero Finding otherwise.
func (v *Values) addAnnotation(kind, key, text string) model.Finding {
	// PinCertificateOption looks like an annotation, but belongs in the spec.options of a BackendTLSPolicy.
	if key == model.PinCertificateOption || isMisspelled(key, model.PinCertificateOption) {
		return model.SettingIgnored.Findingf("it is an option, not an annotation").
			Fixf("put %s into the spec.options of a BackendTLSPolicy", model.PinCertificateOption)
	}

	for _, def := range definitions {
		if isMisspelled(key, def.key) {
			return model.SettingIgnored.Findingf("minato does not know it").Fixf("write %s", def.key)
		}
		if key != def.key {
			continue
		}

		if def.allowedOn.kinds != nil && !slices.Contains(def.allowedOn.kinds, kind) {
			return model.SettingIgnored.Finding("it has no effect on this "+kind, def.allowedOn.hint)
		}
		return v.parseValue(def, text)
	}
	return model.Finding{}
}

// similarDomainPattern matches prefixes that users write instead of minato.io, such as "minato" and "minato.dev".
var similarDomainPattern = regexp.MustCompile(`^minato(\.[a-z]+)?/`)

// isMisspelled reports whether key is probably a misspelling of known.
func isMisspelled(key, known string) bool {
	corrected := similarDomainPattern.ReplaceAllLiteralString(key, domain+"/")
	return key != known && (corrected == known || typo.IsSimilar(corrected, known))
}

// parseValue parses and stores the value of a known annotation. It returns a finding if the value is invalid.
func (v *Values) parseValue(def definition, text string) model.Finding {
	switch def.valueType {
	case typeBool:
		enabled, err := strconv.ParseBool(text)
		if err != nil {
			return model.ValueInvalid.Findingf("%.40q is not a boolean", text).Fixf(`write "true" or "false"`)
		}
		setMapEntry(&v.enabled, def.key, enabled)

	case typeDuration:
		duration, err := time.ParseDuration(text)
		if err != nil || duration < 0 {
			return model.ValueInvalid.Findingf("%.40q is not a duration of zero or more", text).
				Fixf("write a number with a unit (ms, s, m or h), such as 0s or 5m")
		}
		setMapEntry(&v.durations, def.key, duration)
	}
	return model.Finding{}
}

// setMapEntry sets a map entry. It creates the map on first use, because most objects have none of these annotations.
func setMapEntry[T bool | time.Duration](values *map[string]T, key string, value T) {
	if *values == nil {
		*values = map[string]T{}
	}
	(*values)[key] = value
}
