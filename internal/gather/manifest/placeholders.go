package manifest

import (
	"cmp"
	"encoding/json"
	"hash/crc32"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/thirdparty"
	"minato/internal/text/plural"
	"minato/internal/text/redact"
)

// Placeholders has the values that something fills in before the objects are applied, such as ${DOMAIN}. Each has a
// stand-in that the API accepts. So two fields with the same variable are still equal, and the rest of the object is
// checked.
type Placeholders struct {
	set                *Set
	variablesByStandIn map[string]string // by stand-in
	routingVariables   []string          // those that connections depend on
}

// variableField is a field with a variable.
type variableField struct {
	field    string // as from document.DottedPath
	variable string // its first variable
	standIn  string // for the whole field; empty if the field was removed
}

var (
	// variablePattern matches those of Flux and envsubst, of kustomize and Azure Pipelines, the placeholders of Argo CD's
	// Vault plugin and of people, and the values that SOPS has encrypted.
	variablePattern = regexp.MustCompile(`\$\{[^{}]+\}|\$\([\w.]+\)|\$[A-Z][A-Z0-9_]+|<[\w:/#.| -]+>|^ENC\[AES.*\]$`)
	// upperCaseVariablePattern is for annotations and paths, where nginx and regular expressions use $ and < too.
	upperCaseVariablePattern = regexp.MustCompile(`\$\{[A-Z][^{}]*\}|\$\([A-Z][\w.]*\)|<path:[^<>]+>|^ENC\[AES.*\]$`)
	// variableDefaultPattern matches a variable with a default, as in ${TOKEN:=abc}.
	variableDefaultPattern = regexp.MustCompile(`(?s)^\$\{(\w+)(:[-=]?|=)(.*)\}$`)
	// sedPlaceholderPattern matches a placeholder for sed, where the API allows no capital letters.
	sedPlaceholderPattern = regexp.MustCompile(`[A-Z_][A-Z0-9_]{3,}`)
	nonAlphanumeric       = regexp.MustCompile(`[^a-z0-9]+`)

	// variableHintPattern matches JSON that may have one of all these.
	variableHintPattern = regexp.MustCompile(`[$<]|\\u003c|[A-Z_]{3}`)

	// The fields, as dotted paths.
	verbatimField  = regexp.MustCompile(`\.(args|command|env)\.|^(stringData|binaryData|status)\.`)
	settingField   = regexp.MustCompile(`^data\.|\.annotations\.`)
	lowerCaseField = regexp.MustCompile(`^metadata\.name(space)?$|\.(host|hostname|service\.name)$|\.host(name)?s\.\d+$`)
	pathField      = regexp.MustCompile(`\.path(\.value)?$`)
	portField      = regexp.MustCompile(`\.(port|targetPort|containerPort|number)$`)
	addressField   = regexp.MustCompile(`\.ip$|^endpoints\.\d+\.addresses\.|^spec\.addresses\.\d+\.value$`)
	nameField      = regexp.MustCompile(`\.(labels|matchLabels|selector)\.|(\.name|Name|\.namespace|\.host|\.hostname|` +
		`\.image|\.subdomain|\.key|\.value|\.controller)$|\.(hosts|hostnames|values)\.\d+$`)
	headerValueField = regexp.MustCompile(`\.(headers|queryParams|set|add)\.\d+\.value$`)
	connectionKind   = regexp.MustCompile(`^(Service|Ingress|Gateway|NetworkPolicy|IPAddressPool|Endpoint.*|.*Route)$`)
)

// Substitute replaces the variables in a text.
func (u *Placeholders) Substitute(text string) string {
	return u.replaceVariables(variablePattern, text)
}

func (u *Placeholders) replaceVariables(pattern *regexp.Regexp, text string) string {
	return pattern.ReplaceAllStringFunc(text, func(written string) string {
		name, _, _ := strings.Cut(strings.TrimPrefix(written, "<path:"), ":") // without a default
		name, _, _ = strings.Cut(name, "=")
		if m := variableDefaultPattern.FindStringSubmatch(written); m != nil {
			written = "${" + m[1] + m[2] + redact.Value(m[1], m[3]) + "}"
		}
		name = nonAlphanumeric.ReplaceAllString(strings.ToLower(name), "-")
		if strings.HasPrefix(written, "ENC[") {
			name, written = "encrypted", "ENC[…]"
		}
		standIn := "unknown-" + cmp.Or(strings.Trim(name[max(0, len(name)-32):], "-"), "value")
		u.variablesByStandIn[standIn] = cmp.Or(u.variablesByStandIn[standIn], written)
		return standIn
	})
}

// Restore replaces the stand-ins in a text by what is written.
func (u *Placeholders) Restore(text string) string {
	if !strings.Contains(text, "unknown-") {
		return text
	}
	for _, standIn := range u.sortedStandIns() {
		text = strings.ReplaceAll(text, standIn, u.variablesByStandIn[standIn])
	}
	return text
}

// sortedStandIns returns each one before those that it starts with.
func (u *Placeholders) sortedStandIns() []string {
	standIns := slices.Sorted(maps.Keys(u.variablesByStandIn))
	slices.Reverse(standIns)
	return standIns
}

func (u *Placeholders) usedVariables() []string {
	return slices.Compact(slices.Sorted(slices.Values(u.routingVariables)))
}

// Legend names the stand-ins, for an answer that may show them.
func (u *Placeholders) Legend() (entries []string) {
	for _, written := range u.usedVariables() {
		entries = append(entries, u.Substitute(written)+" stands for "+written)
	}
	if len(entries) == 0 {
		return nil
	}
	return []string{plural.List(entries, 5)}
}

// substituteObject gives an object its stand-ins.
func (u *Placeholders) substituteObject(o *object) {
	if o.kind == "Secret" || o.kind == "CustomResourceDefinition" || !variableHintPattern.Match(o.json) {
		return
	}
	fields := document.DecodeLenient[map[string]any](o.json)
	delete(fields, "sops")
	u.substituteValue(o, "", fields)
	if len(o.variables) > 0 {
		o.json, _ = json.Marshal(fields) // it came from JSON
	}
}

// substituteValue returns a value with stand-ins, or nil if it cannot have one.
func (u *Placeholders) substituteValue(o *object, field string, value any) any {
	switch v := value.(type) {
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			old := v[name]
			if replaced := u.substituteValue(o, strings.TrimPrefix(field+"."+name, "."), old); replaced != nil || old == nil {
				v[name] = replaced
			} else {
				delete(v, name)
			}
			if kept, ok := v[name]; ok && upperCaseVariablePattern.MatchString(name) {
				delete(v, name)
				v[u.Substitute(name)] = kept
				o.variables = append(o.variables, variableField{field + "." + u.Substitute(name), name, u.Substitute(name)})
			}
		}
	case []any:
		kept := []any{}
		for i, item := range v {
			if replaced := u.substituteValue(o, field+"."+strconv.Itoa(i), item); replaced != nil || item == nil {
				kept = append(kept, replaced)
			}
		}
		return kept
	case string:
		return u.substituteString(o, field, v)
	}
	return value
}

// substituteString chooses the stand-in for a field. It removes one that may be a number, a switch or a quantity.
func (u *Placeholders) substituteString(o *object, field, text string) any {
	pattern := variablePattern
	if settingField.MatchString(field) || pathField.MatchString(field) {
		pattern = upperCaseVariablePattern
	}
	if o.doc.Discovered && lowerCaseField.MatchString(field) && !pattern.MatchString(text) {
		pattern = sedPlaceholderPattern
	}

	written := pattern.FindString(text)
	isFile := strings.HasPrefix(field, "data.") && strings.Contains(text, "\n")
	if written == "" || verbatimField.MatchString(field) || isFile {
		return text
	}

	standIn := u.replaceVariables(pattern, text)
	switch {
	case settingField.MatchString(field):
		if !strings.Contains(text, "://") && !strings.Contains(text, "\n") {
			standIn = ""
		}
	case pathField.MatchString(field):
		standIn = "/" + strings.TrimPrefix(standIn, "/")
	case addressField.MatchString(field):
		standIn = "203.0.113." + strconv.Itoa(int(1+crc32.ChecksumIEEE([]byte(standIn))%254))
	case strings.HasSuffix(field, ".match"), nameField.MatchString(field):
	case portField.MatchString(field):
		standIn = strconv.Itoa(int(40000 + crc32.ChecksumIEEE([]byte(standIn))%20000))
	case o.kind == "Service" && field == "spec.type": // this and the next values allow the most
		standIn = "LoadBalancer"
	default:
		standIn = map[string]string{".cidr": "0.0.0.0/0", ".pathType": "ImplementationSpecific"}[path.Ext(field)]
	}

	// A credential may look like a variable, or be the default of one.
	written = pattern.FindString(o.redactField(field, text))
	if written == "" {
		o.variables = append(o.variables, variableField{field, "a variable in a header, a query or a login", standIn})
	} else {
		written = u.Restore(u.replaceVariables(pattern, written))
		o.variables = append(o.variables, variableField{field, written, standIn})
		if connectionKind.MatchString(o.kind) {
			u.routingVariables = append(u.routingVariables, written)
		}
	}

	if standIn == "" {
		return nil
	}
	if portField.MatchString(field) && !nameField.MatchString(field) && !settingField.MatchString(field) {
		return json.Number(standIn)
	}
	return standIn
}

// redactField returns the text of a field without the parts that may be credentials.
func (o *object) redactField(field, text string) string {
	if strings.HasSuffix(field, ".match") {
		return thirdparty.RedactRule(text)
	}
	if headerValueField.MatchString(field) {
		name := document.NewRendered(o.json, "", "", nil).Field(strings.TrimSuffix(field, "value") + "name")
		return redact.Value(document.DecodeLenient[string](name), text)
	}
	return redact.Text(text)
}

// variableAt returns a variable in a field, or in what the field contains.
func (o *object) variableAt(field string) *variableField {
	field = document.DottedPath(field) + "."
	for i, value := range o.variables {
		if field != "." && strings.HasPrefix(value.field+".", field) {
			return &o.variables[i]
		}
	}
	return nil
}
