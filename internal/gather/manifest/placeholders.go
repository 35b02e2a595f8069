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

// Placeholders tracks variables such as ${DOMAIN}, whose values are filled in only at deploy time. It replaces each
// variable with a valid stand-in such as "unknown-domain", so that the rest of the object can be checked. Fields that
// use the same variable get the same stand-in.
type Placeholders struct {
	set                *Set
	variablesByStandIn map[string]string
	routingVariables   []string // variables in objects that affect connections
}

type variableField struct {
	field    string // path in the format of document.DottedPath
	variable string // the first variable in the value
	standIn  string // the field's new value; empty if the field was removed
}

var (
	// variablePattern matches the variables of Flux, envsubst, kustomize and Azure Pipelines, <placeholders> written by
	// hand or for Argo CD's Vault plugin, and values encrypted by SOPS.
	variablePattern = regexp.MustCompile(`\$\{[^{}]+\}|\$\([\w.]+\)|\$[A-Z][A-Z0-9_]+|<[\w:/#.| -]+>|^ENC\[AES.*\]$`)
	// upperCaseVariablePattern is a stricter pattern for annotations and paths, where $ and < also occur in nginx
	// configuration and regular expressions.
	upperCaseVariablePattern = regexp.MustCompile(`\$\{[A-Z][^{}]*\}|\$\([A-Z][\w.]*\)|<path:[^<>]+>|^ENC\[AES.*\]$`)
	// variableDefaultPattern matches a variable with a default, as in ${TOKEN:=abc}.
	variableDefaultPattern = regexp.MustCompile(`(?s)^\$\{(\w+)(:[-=]?|=)(.*)\}$`)
	// sedPlaceholderPattern matches a word such as MY_DOMAIN. In a field that must be lower case, such a word is probably
	// meant to be replaced with sed.
	sedPlaceholderPattern = regexp.MustCompile(`[A-Z_][A-Z0-9_]{3,}`)
	nonAlphanumeric       = regexp.MustCompile(`[^a-z0-9]+`)

	// variableHintPattern is a quick test for JSON that may match any of the patterns above.
	variableHintPattern = regexp.MustCompile(`[$<]|\\u003c|[A-Z_]{3}`)

	// The patterns named ...Field match a field's dotted path, such as "spec.ports.0.port".
	unsubstitutedField          = regexp.MustCompile(`\.(args|command|env)\.|^(stringData|binaryData|status)\.`)
	configDataOrAnnotationField = regexp.MustCompile(`^data\.|\.annotations\.`)
	lowerCaseField              = regexp.MustCompile(
		`^metadata\.name(space)?$|\.(host|hostname|service\.name)$|\.host(name)?s\.\d+$`)
	pathField    = regexp.MustCompile(`\.path(\.value)?$`)
	portField    = regexp.MustCompile(`\.(port|targetPort|containerPort|number)$`)
	addressField = regexp.MustCompile(`\.ip$|^endpoints\.\d+\.addresses\.|^spec\.addresses\.\d+\.value$`)
	nameField    = regexp.MustCompile(
		`\.(labels|matchLabels|selector)\.|(\.name|Name|\.namespace|\.host|\.hostname|` +
			`\.image|\.subdomain|\.key|\.value|\.controller)$|\.(hosts|hostnames|values)\.\d+$`)
	headerValueField = regexp.MustCompile(`\.(headers|queryParams|set|add)\.\d+\.value$`)
	connectionKind   = regexp.MustCompile(`^(Service|Ingress|Gateway|NetworkPolicy|IPAddressPool|Endpoint.*|.*Route)$`)
)

// Substitute replaces each variable in text with its stand-in.
func (u *Placeholders) Substitute(text string) string {
	return u.replaceVariables(variablePattern, text)
}

// replaceVariables replaces each match of pattern with a stand-in of the form "unknown-NAME", and records the original
// text for Restore. Default values that may be credentials are redacted.
func (u *Placeholders) replaceVariables(pattern *regexp.Regexp, text string) string {
	return pattern.ReplaceAllStringFunc(text, func(written string) string {
		name, _, _ := strings.Cut(strings.TrimPrefix(written, "<path:"), ":") // strip the default value
		name, _, _ = strings.Cut(name, "=")
		if m := variableDefaultPattern.FindStringSubmatch(written); m != nil {
			written = "${" + m[1] + m[2] + redact.Value(m[1], m[3]) + "}"
		}

		name = nonAlphanumeric.ReplaceAllString(strings.ToLower(name), "-")
		if strings.HasPrefix(written, "ENC[") {
			name, written = "encrypted", "ENC[…]"
		}

		// The stand-in uses only the last 32 characters of the name. If two variables get the same stand-in, Restore returns
		// the first variable.
		standIn := "unknown-" + cmp.Or(strings.Trim(name[max(0, len(name)-32):], "-"), "value")
		u.variablesByStandIn[standIn] = cmp.Or(u.variablesByStandIn[standIn], written)
		return standIn
	})
}

// Restore replaces each stand-in in text with the original variable.
func (u *Placeholders) Restore(text string) string {
	if !strings.Contains(text, "unknown-") {
		return text
	}
	for _, standIn := range u.sortedStandIns() {
		text = strings.ReplaceAll(text, standIn, u.variablesByStandIn[standIn])
	}
	return text
}

// sortedStandIns returns the stand-ins in reverse alphabetical order, so that "unknown-db-host" is replaced before its
// prefix "unknown-db".
func (u *Placeholders) sortedStandIns() []string {
	standIns := slices.Sorted(maps.Keys(u.variablesByStandIn))
	slices.Reverse(standIns)
	return standIns
}

// usedVariables returns the sorted, distinct variables that affect connections.
func (u *Placeholders) usedVariables() []string {
	return slices.Compact(slices.Sorted(slices.Values(u.routingVariables)))
}

// DescribeStandIns returns a line that maps the stand-ins to their variables, or nil if no variable affects
// connections.
func (u *Placeholders) DescribeStandIns() (entries []string) {
	for _, written := range u.usedVariables() {
		entries = append(entries, u.Substitute(written)+" stands for "+written)
	}
	if len(entries) == 0 {
		return nil
	}
	return []string{plural.List(entries, 5)}
}

func (u *Placeholders) substituteObject(o *object) {
	if o.kind == "Secret" || o.kind == "CustomResourceDefinition" || !variableHintPattern.Match(o.json) {
		return
	}

	fields := document.DecodeLenient[map[string]any](o.json)
	delete(fields, "sops")
	u.substituteValue(o, "", fields)
	if len(o.variables) > 0 {
		o.json, _ = json.Marshal(fields) // cannot fail: the value was decoded from JSON
	}
}

// substituteValue recursively replaces the variables in a decoded JSON value. It returns nil if no stand-in fits, in
// which case the caller removes the field.
func (u *Placeholders) substituteValue(o *object, field string, value any) any {
	switch v := value.(type) {
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			old := v[name]
			replaced := u.substituteValue(o, strings.TrimPrefix(field+"."+name, "."), old)
			if replaced != nil || old == nil {
				v[name] = replaced
			} else {
				delete(v, name)
			}

			if kept, ok := v[name]; ok && upperCaseVariablePattern.MatchString(name) {
				standIn := u.Substitute(name)
				delete(v, name)
				v[standIn] = kept
				o.variables = append(o.variables, variableField{field: field + "." + standIn, variable: name, standIn: standIn})
			}
		}
	case []any:
		kept := []any{}
		for i, item := range v {
			replaced := u.substituteValue(o, field+"."+strconv.Itoa(i), item)
			if replaced != nil || item == nil {
				kept = append(kept, replaced)
			}
		}
		return kept
	case string:
		return u.substituteString(o, field, v)
	}
	return value
}

// substituteString returns a stand-in of the right form for a string field that contains a variable, and records the
// variable in o.variables. It returns nil, to remove the field, if the real value may be a number, a boolean or a
// quantity.
func (u *Placeholders) substituteString(o *object, field, text string) any {
	pattern := variablePattern
	if configDataOrAnnotationField.MatchString(field) || pathField.MatchString(field) {
		pattern = upperCaseVariablePattern
	}
	if o.doc.FoundInDirectory && lowerCaseField.MatchString(field) && !pattern.MatchString(text) {
		pattern = sedPlaceholderPattern
	}

	written := pattern.FindString(text)
	isFile := strings.HasPrefix(field, "data.") && strings.Contains(text, "\n")
	if written == "" || unsubstitutedField.MatchString(field) || isFile {
		return text
	}

	// Adapt the stand-in to the form that the field needs. An empty stand-in removes the field. Addresses and ports are
	// derived from a hash, so the same variable always gets the same value.
	standIn := u.replaceVariables(pattern, text)
	switch {
	case configDataOrAnnotationField.MatchString(field):
		if !strings.Contains(text, "://") && !strings.Contains(text, "\n") {
			standIn = ""
		}
	case pathField.MatchString(field):
		standIn = "/" + strings.TrimPrefix(standIn, "/")
	case addressField.MatchString(field):
		standIn = "203.0.113." + strconv.Itoa(int(1+crc32.ChecksumIEEE([]byte(standIn))%254))
	case strings.HasSuffix(field, ".match"), nameField.MatchString(field): // keep "unknown-NAME"
	case portField.MatchString(field):
		standIn = strconv.Itoa(int(40000 + crc32.ChecksumIEEE([]byte(standIn))%20000))
	// for the Service type, a CIDR or a pathType, use the most permissive value
	case o.kind == "Service" && field == "spec.type":
		standIn = "LoadBalancer"
	default:
		standIn = map[string]string{".cidr": "0.0.0.0/0", ".pathType": "ImplementationSpecific"}[path.Ext(field)]
	}

	// Redact the text before recording the variable, because a password that contains "$" can look like a variable.
	written = pattern.FindString(o.redactField(field, text))
	if written == "" {
		o.variables = append(o.variables, variableField{field, "a variable in a header, a query or a login", standIn})
	} else {
		// The default in ${TOKEN:=abc} may be a credential. replaceVariables masks it, and Restore returns the masked form.
		written = u.Restore(u.replaceVariables(pattern, written))
		o.variables = append(o.variables, variableField{field, written, standIn})
		if connectionKind.MatchString(o.kind) {
			u.routingVariables = append(u.routingVariables, written)
		}
	}

	if standIn == "" {
		return nil
	}
	if portField.MatchString(field) && !nameField.MatchString(field) && !configDataOrAnnotationField.MatchString(field) {
		return json.Number(standIn)
	}
	return standIn
}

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

// variableAt returns the first variable in the given field or in its children, or nil.
func (o *object) variableAt(field string) *variableField {
	field = document.DottedPath(field) + "."
	for i, value := range o.variables {
		if field != "." && strings.HasPrefix(value.field+".", field) {
			return &o.variables[i]
		}
	}
	return nil
}
