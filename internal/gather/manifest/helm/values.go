package helm

import (
	"bytes"
	"cmp"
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

// Values is one source of the values of a release.
type Values struct {
	JSON   []byte
	Locate func(field string) document.Position
}

// AddValuesField adds the values in a field of a document: a map, or a text with YAML.
func (rel *Release) AddValuesField(d *document.Document, field string) {
	value := d.Field(field)
	if bytes.Contains(value, []byte("ENC[AES")) {
		rel.UnreadValues = append(rel.UnreadValues, "the encrypted parts of "+field)
	}

	if text := document.DecodeLenient[string](value); text != "" {
		start := d.Locate(field)
		rel.addValuesDocuments(document.Split(start.File, []byte(text)), func(at document.Position) document.Position {
			if !strings.Contains(start.Text, ": |") {
				return start
			}
			at.Line += start.Line
			return at
		})
	} else if bytes.HasPrefix(value, []byte("{")) {
		rel.Values = append(rel.Values, Values{value, func(f string) document.Position { return d.Locate(field + "." + f) }})
	}
}

// AddValuesFile adds the values in a file below top. name is that for the user. It reports whether the file could be
// read.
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

// AddValuesText adds the values in the content of a file.
func (rel *Release) AddValuesText(name string, text []byte) {
	rel.addValuesDocuments(document.Split(name, text), func(at document.Position) document.Position { return at })
}

func (rel *Release) addValuesDocuments(documents []*document.Document, mapPosition func(document.Position) document.Position) {
	for _, doc := range documents {
		switch value, problem := doc.JSON(); {
		case problem != nil || !json.Valid(value): // its reason may quote a value
			rel.Failf("the values at %s are not valid YAML",
				mapPosition(cmp.Or(problem, &document.Diagnostic{Position: doc.Locate("")}).Position))
		case string(value) == "null":
		case value[0] != '{':
			rel.Failf("the values at %s are no map", mapPosition(doc.Locate("")))
		case doc.Field("sops.mac") != nil:
			rel.UnreadValues = append(rel.UnreadValues, "the encrypted "+doc.Locate("").File)
		default:
			rel.Values = append(rel.Values, Values{value, func(f string) document.Position { return mapPosition(doc.Locate(f)) }})
		}
	}
}

// mergeValues joins values as Helm joins its files: only maps are merged.
func mergeValues(sources []Values) []byte {
	merged := []byte("{}")
	for _, v := range sources {
		merged = overlayJSON(merged, v.JSON)
	}
	return merged
}

type jsonObject = map[string]json.RawMessage

func overlayJSON(base, override []byte) []byte {
	if len(base) <= len("{}") || base[0] != '{' || override[0] != '{' {
		return override
	}
	merged := document.DecodeLenient[jsonObject](base)
	for key, value := range document.DecodeLenient[jsonObject](override) {
		merged[key] = overlayJSON(merged[key], value)
	}
	text, _ := json.Marshal(merged) // it came from JSON
	return text
}

var portVariable = regexp.MustCompile(`(?i)port":"(\$\{[^"]+\})"`)

// portVariables returns the variables in place of ports. Unlike those in names, they do not survive a template.
func (rel Release) portVariables(values []byte) (variables []string) {
	for _, s := range rel.Settings {
		values = fmt.Appendf(slices.Clip(values), "%q:%q", s.Name, s.Value)
	}
	for _, m := range portVariable.FindAllSubmatch(values, -1) {
		variables = append(variables, string(m[1]))
	}
	return slices.Compact(variables)
}

var wordPattern = regexp.MustCompile(`[A-Z]?[a-z]{3,}`)

// locateValue returns the place of the value that a field of a rendered object most likely comes from, or nothing. Helm does
// not tell. That value is equal to the field's, and its path shares the most words with the field and the kind.
func locateValue(sources []Values, rendered *document.Document, field string) (position document.Position) {
	if field == "" {
		return position
	}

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
					shared += min(1, strings.Count(strings.ToLower(path), strings.TrimSuffix(strings.ToLower(w), "s")))
				}
				if shared > bestScore {
					bestScore, position = shared, v.Locate(path[1:])
				}
			})
		}
	})
	return position
}

var (
	// sensitivePath matches the paths of values that are no credentials, but often contain some.
	sensitivePath = regexp.MustCompile(`(?i)env|config|ur[il]|\b(string)?data|connection|webhook|args|command`)
	secretValue   = regexp.MustCompile(`[=@]|: `) // settings of its own, or a login
)

// redactValues takes the values that may be secrets out of a message, since a template can put any value there.
func (rel Release) redactValues(message string) string {
	var secrets []string
	collectSecret := func(path, text string) {
		isSecret := redact.IsCredentialName(path) || sensitivePath.MatchString(path) || secretValue.MatchString(text)
		if len(text) > 3 && isSecret {
			quoted := strconv.Quote(text)
			secrets = append(secrets, text, quoted[1:len(quoted)-1], base64.StdEncoding.EncodeToString([]byte(text)))
			for line := range strings.Lines(text) { // toYaml indents them
				line = strings.TrimSpace(line)
				if len(line) > 3 {
					secrets = append(secrets, line)
				}
			}
		}
	}

	for _, v := range slices.Concat(rel.defaults, rel.Values) {
		document.WalkLeaves(v.JSON, "", collectSecret)
	}

	for _, s := range rel.Settings {
		collectSecret(s.Name, s.Value)
	}

	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, s := range secrets {
		message = strings.ReplaceAll(message, s, redact.Mask)
	}
	return message
}
