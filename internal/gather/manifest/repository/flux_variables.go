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

// objectIndex indexes, by kind and name, the objects that deployers refer to: ConfigMaps, Secrets and Flux sources.
type objectIndex map[objectRef][]*document.Document

func (s objectIndex) add(d *document.Document) {
	h := d.Header()
	isConfig := h.APIVersion == "v1" && (h.Kind == "ConfigMap" || h.Kind == "Secret")
	if isConfig || strings.HasPrefix(h.APIVersion, fluxSourceGroup) {
		name := objectRef{Kind: h.Kind, Name: h.Metadata.Name}
		s[name] = append(s[name], d)
	}
}

// find returns the object that ref points to, or nil. namespace is the default if ref has none.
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

// postBuild is the variable substitution configured in a Flux Kustomization's spec.postBuild.
type postBuild struct {
	Substitute     map[string]json.RawMessage `json:"substitute"`
	SubstituteFrom []objectRef                `json:"substituteFrom"`

	namespace string
}

// collectVariables returns the defined variables, and whether all their sources were found. Variables from Secrets and
// encrypted ConfigMaps have a nil value, so that they cannot leak into logs.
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
		isPlainText := from.Kind == "ConfigMap" && d.Field("sops") == nil
		complete = complete && len(data) > 0 // an empty source may be filled at run time
		for name, value := range data {
			values[name] = nil
			if isPlainText {
				values[name] = &value
			}
		}
	}

	for name, value := range v.Substitute {
		values[name] = new(unquoteJSON(value))
	}
	return values, complete
}

// variableReference matches ${NAME} with an optional default value, or an escaped dollar sign.
var variableReference = regexp.MustCompile(`\$\$|\$\{(\w+)(:?[-=]([^{}]*))?\}`)

// substituteVariables replaces the variables in d whose values are known, and leaves the others unchanged. It returns
// warnings for variables that no source defines. v may be nil.
func (v *postBuild) substituteVariables(
	d *document.Document, s objectIndex,
) (*document.Document, []document.Diagnostic) {
	const optOut = "kustomize.toolkit.fluxcd.io/substitute"
	if v == nil || !d.Mentions("${") {
		return d, nil
	}
	if meta := d.Header().Metadata; meta.Annotations[optOut] == "disabled" || meta.Labels[optOut] == "disabled" {
		return d, nil
	}

	values, complete := v.collectVariables(s)
	value, _ := d.JSON()
	text, err := yaml.JSONToYAML(value) // Flux substitutes in YAML text, so a value may become a number
	if err != nil {
		return d, nil
	}

	undefined := map[string]string{} // maps each undefined variable to its warning
	text = variableReference.ReplaceAllFunc(text, func(written []byte) []byte {
		// parts[1] is the name (nil for $$), parts[2] the whole default clause such as ":=abc", and parts[3] its value.
		parts := variableReference.FindSubmatch(written)
		value, defined := values[string(parts[1])]
		if intended := findSwappedLetterMatch(string(parts[1]), values); !defined && intended != "" {
			undefined[string(written)] = fmt.Sprintf("the files define no variable %s; did you mean %s?", parts[1], intended)
		}

		switch {
		// the value is known; an empty value is used only if there is no default
		case value != nil && (*value != "" || parts[2] == nil):
			return []byte(*value)
		case (defined && value == nil) || !complete || parts[1] == nil:
			// Leave the reference as it is. Either its value is secret, or a source that is not in the files may define it, or
			// it is "$$".
		case parts[2] != nil: // use the default
			return parts[3]
		case len(values) > 0 && undefined[string(written)] == "": // Flux substitutes nothing if no variable is defined at all
			undefined[string(written)] = fmt.Sprintf("no source of postBuild defines %s, so Flux leaves it empty or refuses "+
				"the object", written)
		}
		return written
	})

	value, err = yaml.YAMLToJSON(text)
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

// findSwappedLetterMatch returns a defined variable that equals name with two adjacent letters swapped, such as DOMAIN
// for DOMIAN, or "". It does not look for other typos, because real variables often differ only slightly, as NAS_IP and
// DNS_IP do.
func findSwappedLetterMatch(name string, values map[string]*string) string {
	for i := 1; i < len(name); i++ {
		swapped := name[:i-1] + name[i:i+1] + name[i-1:i] + name[i+1:]
		// Ignore the swap if name[i] is a digit.
		if _, defined := values[swapped]; defined && name[i] > '9' {
			return swapped
		}
	}
	return ""
}

// connectionFieldPattern matches the kinds and fields that affect connections. An undefined ${NAME} in any other field
// is usually harmless, because it belongs to a shell script or a dashboard.
var connectionFieldPattern = regexp.MustCompile(
	`(?i)^(Service|Ingress|\w*Route\w*|Gateway|NetworkPolicy|Endpoint\w+|IPAddressPool) |` +
		`\.(ingress|route|httproute|service|hosts?|hostnames?|ports?|labels|selector)\b`)

// undefinedVariableWarning returns a warning located at a field that uses the variable, preferably one that affects
// connections.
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
