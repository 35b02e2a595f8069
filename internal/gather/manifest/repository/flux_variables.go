package repository

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

const fluxSourceGroup = "source.toolkit.fluxcd.io/"

// objectIndex has the objects that deployers refer to: ConfigMaps, Secrets, and the sources of Flux.
type objectIndex map[objectRef][]*document.Document

func (s objectIndex) add(d *document.Document) {
	h := d.Header()
	if (h.APIVersion == "v1" && (h.Kind == "ConfigMap" || h.Kind == "Secret")) ||
		strings.HasPrefix(h.APIVersion, fluxSourceGroup) {
		name := objectRef{Kind: h.Kind, Name: h.Metadata.Name}
		s[name] = append(s[name], d)
	}
}

// find returns nil for an object that is not in the files. namespace is that of a reference that has none.
func (s objectIndex) find(ref objectRef, namespace string) *document.Document {
	namespace = cmp.Or(ref.Namespace, namespace)
	ref.Namespace = ""
	for _, d := range s[ref] {
		if namespace == "" || cmp.Or(d.Namespace(), namespace) == namespace {
			return d
		}
	}
	return nil
}

// postBuild is the field postBuild of a Kustomization.
type postBuild struct {
	Substitute     map[string]json.RawMessage `json:"substitute"`
	SubstituteFrom []objectRef                `json:"substituteFrom"`

	namespace string
}

// collectVariables returns the variables, and whether there are no others. Of a Secret it takes only the names, because the
// values must not get into a log. Such a variable is nil.
func (v *postBuild) collectVariables(s objectIndex) (values map[string]*string, complete bool) {
	values = map[string]*string{}
	complete = true
	for _, from := range v.SubstituteFrom {
		d := s.find(from, v.namespace)
		if d == nil {
			complete = false
			continue
		}

		data := mergeMaps(document.DecodeLenient[map[string]string](d.Field("data")),
			document.DecodeLenient[map[string]string](d.Field("stringData")))
		plain := from.Kind == "ConfigMap" && d.Field("sops") == nil
		complete = complete && len(data) > 0 // something else may fill an empty one
		for name, value := range data {
			values[name] = nil
			if plain {
				values[name] = &value
			}
		}
	}

	for name, value := range v.Substitute {
		values[name] = new(unquoteJSON(value))
	}
	return values, complete
}

// variableReference matches a variable with its default, or an escaped dollar sign.
var variableReference = regexp.MustCompile(`\$\$|\$\{(\w+)(:?[-=]([^{}]*))?\}`)

// substituteVariables replaces the variables whose values the files have. The others stay. It reports those that no source defines.
// v may be nil.
func (v *postBuild) substituteVariables(d *document.Document, s objectIndex) (*document.Document, []document.Diagnostic) {
	const optOut = "kustomize.toolkit.fluxcd.io/substitute"
	if v == nil || !d.Mentions("${") || d.Header().Metadata.Annotations[optOut] == "disabled" ||
		d.Header().Metadata.Labels[optOut] == "disabled" {
		return d, nil
	}

	values, complete := v.collectVariables(s)
	value, _ := d.JSON()
	text, err := yaml.JSONToYAML(value) // Flux replaces in YAML, so a value may turn into a number
	if err != nil {
		return d, nil
	}

	undefined := map[string]string{} // with the reasons
	value, err = yaml.YAMLToJSON(variableReference.ReplaceAllFunc(text, func(written []byte) []byte {
		parts := variableReference.FindSubmatch(written)
		value, defined := values[string(parts[1])]
		if intended := findTransposed(string(parts[1]), values); !defined && intended != "" {
			undefined[string(written)] = fmt.Sprintf("the files define no variable %s; did you mean %s?", parts[1], intended)
		}

		switch {
		case value != nil && (*value != "" || parts[2] == nil):
			return []byte(*value)
		case (defined && value == nil) || !complete || parts[1] == nil:
		case parts[2] != nil:
			return parts[3]
		case len(values) > 0 && undefined[string(written)] == "": // without any variable, Flux replaces nothing
			undefined[string(written)] = fmt.Sprintf("no source of postBuild defines %s, so Flux leaves it empty or refuses "+
				"the object", written)
		}
		return written
	}))
	if err != nil {
		return d, nil
	}

	var problems []document.Diagnostic
	for _, written := range slices.Sorted(maps.Keys(undefined)) {
		if d.Header().Kind != "Secret" {
			problems = append(problems, undefinedVariableWarning(d, written, undefined[written]))
		}
	}
	return d.WithContent(value), problems
}

// findTransposed returns the variable that has the letters of a name, but two of them swapped, or "". A default or an unknown
// source hides such a mistake. Other small differences are common between real variables, as in NAS_IP and DNS_IP.
func findTransposed(name string, values map[string]*string) string {
	for i := 1; i < len(name); i++ {
		swapped := name[:i-1] + name[i:i+1] + name[i-1:i] + name[i+1:]
		if _, defined := values[swapped]; defined && name[i] > '9' {
			return swapped
		}
	}
	return ""
}

// connectionFieldPattern matches the kinds and the fields on which connections depend. Scripts and dashboards often have variables
// of their own.
var connectionFieldPattern = regexp.MustCompile(
	`(?i)^(Service|Ingress|\w*Route\w*|Gateway|NetworkPolicy|Endpoint\w+|IPAddressPool) |` +
		`\.(ingress|route|httproute|service|hosts?|hostnames?|ports?|labels|selector)\b`)

func undefinedVariableWarning(d *document.Document, variable, reason string) document.Diagnostic {
	field := ""
	document.WalkLeaves(d.Field(""), "", func(path, text string) {
		if strings.Contains(text, variable) && (field == "" || !connectionFieldPattern.MatchString(field)) {
			field = path
		}
	})
	p := d.NewWarning(model.VariableUndefined, strings.TrimPrefix(field, "."), reason)
	p.Harmless = !connectionFieldPattern.MatchString(d.Header().Kind + " " + field)
	return p
}
