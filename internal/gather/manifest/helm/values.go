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
		rel.add(document.Split(start.File, []byte(text)), func(at document.Position) document.Position {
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
func (rel *Release) AddValuesFile(top, path, name string) bool {
	if !document.IsSafeToRead(top, path) || !document.IsFile(path) {
		return false
	}
	if top != "" && hidden(top, path) && hidden(rel.Chart.Dir, path) {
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
	rel.add(document.Split(name, text), func(at document.Position) document.Position { return at })
}

func (rel *Release) add(documents []*document.Document, move func(document.Position) document.Position) {
	for _, d := range documents {
		switch value, problem := d.JSON(); {
		case problem != nil || !json.Valid(value): // its reason may quote a value
			rel.Failf("the values at %s are not valid YAML",
				move(cmp.Or(problem, &document.Diagnostic{Position: d.Locate("")}).Position))
		case string(value) == "null":
		case value[0] != '{':
			rel.Failf("the values at %s are no map", move(d.Locate("")))
		case d.Field("sops.mac") != nil:
			rel.UnreadValues = append(rel.UnreadValues, "the encrypted "+d.Locate("").File)
		default:
			rel.Values = append(rel.Values, Values{value, func(f string) document.Position { return move(d.Locate(f)) }})
		}
	}
}

// merge joins values as Helm joins its files: only maps are merged.
func merge(all []Values) []byte {
	sum := []byte("{}")
	for _, v := range all {
		sum = overlay(sum, v.JSON)
	}
	return sum
}

type fields = map[string]json.RawMessage

func overlay(below, above []byte) []byte {
	if len(below) <= len("{}") || below[0] != '{' || above[0] != '{' {
		return above
	}
	sum := document.DecodeLenient[fields](below)
	for key, value := range document.DecodeLenient[fields](above) {
		sum[key] = overlay(sum[key], value)
	}
	text, _ := json.Marshal(sum) // it came from JSON
	return text
}

var portVariable = regexp.MustCompile(`(?i)port":"(\$\{[^"]+\})"`)

// unknownPorts returns the variables in place of ports. Unlike those in names, they do not survive a template.
func (rel Release) unknownPorts(values []byte) (all []string) {
	for _, s := range rel.Settings {
		values = fmt.Appendf(slices.Clip(values), "%q:%q", s.Name, s.Value)
	}
	for _, m := range portVariable.FindAllSubmatch(values, -1) {
		all = append(all, string(m[1]))
	}
	return slices.Compact(all)
}

var word = regexp.MustCompile(`[A-Z]?[a-z]{3,}`)

// locate returns the place of the value that a field of a rendered object most likely comes from, or nothing. Helm does
// not tell. That value is equal to the field's, and its path shares the most words with the field and the kind.
func locate(all []Values, rendered *document.Document, field string) (at document.Position) {
	if field == "" {
		return at
	}

	most := 1
	document.WalkLeaves(rendered.Field(field), field, func(field, wanted string) {
		words := word.FindAllString(rendered.Header().Kind+" "+strings.TrimPrefix(field, "spec."), -1)
		for _, v := range slices.Backward(all) {
			document.WalkLeaves(v.JSON, "", func(path, text string) {
				if text != wanted {
					return
				}
				shared := 0
				for _, w := range words {
					shared += min(1, strings.Count(strings.ToLower(path), strings.TrimSuffix(strings.ToLower(w), "s")))
				}
				if shared > most {
					most, at = shared, v.Locate(path[1:])
				}
			})
		}
	})
	return at
}

var (
	// mayHoldSecret matches the paths of values that are no credentials, but often contain some.
	mayHoldSecret = regexp.MustCompile(`(?i)env|config|ur[il]|\b(string)?data|connection|webhook|args|command`)
	secretValue   = regexp.MustCompile(`[=@]|: `) // settings of its own, or a login
)

// hideValues takes the values that may be secrets out of a message, since a template can put any value there.
func (rel Release) hideValues(message string) string {
	var secrets []string
	note := func(path, text string) {
		isSecret := redact.IsCredentialName(path) || mayHoldSecret.MatchString(path) || secretValue.MatchString(text)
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
		document.WalkLeaves(v.JSON, "", note)
	}

	for _, s := range rel.Settings {
		note(s.Name, s.Value)
	}

	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, s := range secrets {
		message = strings.ReplaceAll(message, s, redact.Mask)
	}
	return message
}
