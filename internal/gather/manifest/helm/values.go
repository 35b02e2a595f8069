package helm

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/text/redact"
)

// Values holds one set of Helm values, and a function that finds the source position of each value.
type Values struct {
	JSON   []byte
	Locate func(field string) document.Position
}

// AddValuesField adds the values stored in a field of a document, either as a map or as a string of YAML.
func (rel *Release) AddValuesField(d *document.Document, field string) {
	value := d.Field(field)
	if bytes.Contains(value, []byte("ENC[AES")) {
		rel.UnreadValues = append(rel.UnreadValues, "the encrypted parts of "+field)
	}

	if text := document.DecodeLenient[string](value); text != "" {
		start := d.Locate(field)
		rel.addValuesDocuments(document.Split(start.File, []byte(text)), func(at document.Position) document.Position {
			// Only in a literal block (`key: |`) do the lines of the string match the lines of the file.
			if !strings.Contains(start.Text, ": |") {
				return start
			}
			at.Line += start.Line
			return at
		})
	} else if bytes.HasPrefix(value, []byte("{")) {
		locate := func(path string) document.Position { return d.Locate(field + "." + path) }
		rel.Values = append(rel.Values, Values{JSON: value, Locate: locate})
	}
}

// AddValuesFile adds the values in a file, which must be within rootDir, and reports whether the file was readable.
// name is its display name. A hidden file is not read, but recorded in UnreadValues.
func (rel *Release) AddValuesFile(rootDir, path, name string) bool {
	if !document.IsSafeToRead(rootDir, path) || !document.IsFile(path) {
		return false
	}
	if rootDir != "" && crossesHiddenPath(rootDir, path) && crossesHiddenPath(rel.Chart.Dir, path) {
		rel.UnreadValues = append(rel.UnreadValues, "the hidden "+name)
		return true
	}

	text, err := document.ReadFile(name, path)
	if err == nil {
		rel.AddValuesText(name, text)
	}
	return err == nil
}

// AddValuesText adds the values in text, which is the content of the file called name.
func (rel *Release) AddValuesText(name string, text []byte) {
	rel.addValuesDocuments(document.Split(name, text), func(at document.Position) document.Position { return at })
}

// addValuesDocuments adds each document as a set of values. mapPosition converts a position in a document to one in the
// source file.
func (rel *Release) addValuesDocuments(
	documents []*document.Document, mapPosition func(document.Position) document.Position,
) {
	for _, doc := range documents {
		value, problem := doc.JSON()
		switch {
		case problem != nil: // omit the reason, which may quote a value
			rel.Failf("the values at %s are not valid YAML", mapPosition(problem.Position))
		case !json.Valid(value):
			rel.Failf("the values at %s are not valid YAML", mapPosition(doc.Locate("")))
		case string(value) == "null": // an empty document
		case value[0] != '{':
			rel.Failf("the values at %s are no map", mapPosition(doc.Locate("")))
		case doc.Field("sops.mac") != nil:
			rel.UnreadValues = append(rel.UnreadValues, "the encrypted "+doc.Locate("").File)
		default:
			locate := func(path string) document.Position { return mapPosition(doc.Locate(path)) }
			rel.Values = append(rel.Values, Values{JSON: value, Locate: locate})
		}
	}
}

// mergeValues merges sets of values as Helm merges values files: maps are merged recursively, and everything else is
// replaced.
func mergeValues(sources []Values) []byte {
	merged := []byte("{}")
	for _, v := range sources {
		merged = overlayJSON(merged, v.JSON)
	}
	return merged
}

type jsonObject = map[string]json.RawMessage

// overlayJSON merges override into base if both are JSON objects. Otherwise it returns override.
func overlayJSON(base, override []byte) []byte {
	if len(base) <= len("{}") || base[0] != '{' || override[0] != '{' {
		return override
	}

	merged := document.DecodeLenient[jsonObject](base)
	for key, value := range document.DecodeLenient[jsonObject](override) {
		merged[key] = overlayJSON(merged[key], value)
	}
	text, _ := json.Marshal(merged) // cannot fail: the value was decoded from JSON
	return text
}

var portVariablePattern = regexp.MustCompile(`(?i)port":"(\$\{[^"]+\})"`)

// portVariables returns the unresolved variables that the values use as port numbers, as in "port: ${PORT}". Such a
// variable is lost when a template converts the port to a number, unlike a variable in a name.
func (rel Release) portVariables(values []byte) (variables []string) {
	for _, s := range rel.Settings {
		values = fmt.Appendf(slices.Clip(values), "%q:%q", s.Name, s.Value)
	}
	for _, m := range portVariablePattern.FindAllSubmatch(values, -1) {
		variables = append(variables, string(m[1]))
	}
	return slices.Compact(variables)
}

var wordPattern = regexp.MustCompile(`[A-Z]?[a-z]{3,}`)

// locateValue guesses which Helm value a field of a rendered object came from, because Helm does not record this. The
// Helm value must equal the field's value, and its path must share at least two words with the object's kind and the
// field's path. The path with the most shared words wins. Without a match, locateValue returns the zero Position.
func locateValue(sources []Values, rendered *document.Document, field string) (position document.Position) {
	if field == "" {
		return position
	}

	// A match needs more than one shared word. Later sources are searched first, so they win a tie.
	bestScore := 1
	document.WalkLeaves(rendered.Field(field), field, func(field, wanted string) {
		words := wordPattern.FindAllString(rendered.Header().Kind+" "+strings.TrimPrefix(field, "spec."), -1)
		for _, v := range slices.Backward(sources) {
			document.WalkLeaves(v.JSON, "", func(path, text string) {
				if text != wanted {
					return
				}
				shared := 0
				for _, w := range words {
					if strings.Contains(strings.ToLower(path), strings.TrimSuffix(strings.ToLower(w), "s")) {
						shared++
					}
				}
				if shared > bestScore {
					bestScore = shared
					position = v.Locate(path[1:]) // without the leading dot
				}
			})
		}
	})
	return position
}

var (
	// sensitivePathPattern matches the paths of values that are not credentials themselves, but often contain some.
	sensitivePathPattern  = regexp.MustCompile(`(?i)env|config|ur[il]|\b(string)?data|connection|webhook|args|command`)
	sensitiveValuePattern = regexp.MustCompile(`[=@]|: `) // embedded settings, or user@host
)

// redactValues masks all values that may be secrets in a message, because a template can put any value into its errors.
func (rel Release) redactValues(message string) string {
	var secrets []string
	collectSecret := func(path, text string) {
		isSecret := redact.IsCredentialName(path) || sensitivePathPattern.MatchString(path) ||
			sensitiveValuePattern.MatchString(text)
		if len(text) > 3 && isSecret {
			// A template may print the value as it is, escaped, or in base64.
			quoted := strconv.Quote(text)
			secrets = append(secrets, text, quoted[1:len(quoted)-1], base64.StdEncoding.EncodeToString([]byte(text)))
			for line := range strings.Lines(text) { // mask each line separately too, because toYaml changes the indentation
				line = strings.TrimSpace(line)
				if len(line) > 3 {
					secrets = append(secrets, line)
				}
			}
		}
	}

	for _, v := range slices.Concat(rel.defaultValues, rel.Values) {
		document.WalkLeaves(v.JSON, "", collectSecret)
	}
	for _, s := range rel.Settings {
		collectSecret(s.Name, s.Value)
	}

	// Mask the longest secrets first, because a shorter one may be part of a longer one.
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, s := range secrets {
		message = strings.ReplaceAll(message, s, redact.Mask)
	}
	return message
}
