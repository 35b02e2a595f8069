// Package annotation reads the annotations below minato.io that users set. One table has their keys, their types and
// the kinds of objects that they belong on. So all of them accept the same spellings, and report the same mistakes.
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

// definition is a row of the table.
type definition struct {
	key       string
	valueType valueType
	placement placement
}

// placement says where an annotation has an effect.
type placement struct {
	kinds []string // nil: all
	hint  string   // for an annotation on another kind
}

var (
	onAnyObject = placement{}
	onService   = placement{
		kinds: []string{"Service"},
		hint:  "put it on a Service, or into a Gateway's spec.infrastructure.annotations",
	}
	onGatewayAPI = placement{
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

// Values are the valid annotations of one object.
type Values struct {
	enabled   map[string]bool
	durations map[string]time.Duration
}

// Enabled reports whether a boolean annotation is true.
func (v Values) Enabled(key string) bool { return v.enabled[key] }

// Duration returns the value of an annotation with a duration, and whether it is set.
func (v Values) Duration(key string) (time.Duration, bool) {
	duration, ok := v.durations[key]
	return duration, ok
}

// Parse returns the valid annotations of an object of a kind. It reports those with a misspelled key, with an invalid
// value, or on the wrong kind. Other unknown keys may be internal, or belong to a later release.
func Parse(kind string, annotations map[string]string) (values Values, ignored []model.Finding) {
	for key, text := range annotations {
		if !mayBeOurs(key) {
			continue
		}
		if reason := values.addAnnotation(kind, key, strings.TrimSpace(text)); reason.Text != "" {
			ignored = append(ignored, IgnoredFinding(key, reason))
		}
	}

	slices.SortFunc(ignored, func(a, b model.Finding) int { return cmp.Compare(a.Text, b.Text) })
	return values, ignored
}

// IgnoredFinding returns the finding that an annotation has no effect. why has the reason.
func IgnoredFinding(key string, reason model.Finding) model.Finding {
	reason.Text = "annotation " + key + " is ignored: " + reason.Text
	return reason.CausedBy(model.KindAnnotation, model.ObjectName{Name: key})
}

// mayBeOurs spares the annotations of other tools the search for typos.
func mayBeOurs(key string) bool {
	prefix, _, _ := strings.Cut(key, "/")
	return strings.HasPrefix(key, "minato") || typo.IsSimilar(prefix, domain)
}

// addAnnotation stores one annotation, or returns why it cannot be used.
func (v *Values) addAnnotation(kind, key, text string) model.Finding {
	if key == model.PinCertificateOption || isMisspelled(key, model.PinCertificateOption) {
		return model.SettingIgnored.Findingf("it is an option, not an annotation").
			Fixf("put %s into the spec.options of a BackendTLSPolicy", model.PinCertificateOption)
	}

	for _, def := range definitions {
		switch {
		case isMisspelled(key, def.key):
			return model.SettingIgnored.Findingf("minato does not know it").Fixf("write %s", def.key)
		case key != def.key:
			continue
		case def.placement.kinds != nil && !slices.Contains(def.placement.kinds, kind):
			return model.SettingIgnored.Finding("it has no effect on this "+kind, def.placement.hint)
		}
		return v.parseValue(def, text)
	}
	return model.Finding{}
}

// similarDomainPattern matches the domains that people write for ours, such as "minato" and "minato.dev".
var similarDomainPattern = regexp.MustCompile(`^minato(\.[a-z]+)?/`)

// isMisspelled reports whether a key is probably meant to be a known one.
func isMisspelled(key, known string) bool {
	corrected := similarDomainPattern.ReplaceAllLiteralString(key, domain+"/")
	return key != known && (corrected == known || typo.IsSimilar(corrected, known))
}

func (v *Values) parseValue(def definition, text string) model.Finding {
	switch def.valueType {
	case typeBool:
		enabled, err := strconv.ParseBool(text)
		if err != nil {
			return model.ValueInvalid.Findingf("%.40q is not a boolean", text).Fixf(`write "true" or "false"`)
		}
		setLazily(&v.enabled, def.key, enabled)

	case typeDuration:
		duration, err := time.ParseDuration(text)
		if err != nil || duration < 0 {
			return model.ValueInvalid.Findingf("%.40q is not a duration of zero or more", text).
				Fixf("write a number with a unit (ms, s, m or h), such as 0s or 5m")
		}
		setLazily(&v.durations, def.key, duration)
	}
	return model.Finding{}
}

// setLazily creates the map on demand, because most objects have none of these annotations.
func setLazily[T bool | time.Duration](values *map[string]T, key string, value T) {
	if *values == nil {
		*values = map[string]T{}
	}
	(*values)[key] = value
}
