package repository

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	k8slabels "k8s.io/apimachinery/pkg/labels"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

// parameters are the values for one Application of an ApplicationSet. They have the shape that their author chose.
type parameters = map[string]any

type argoSet struct {
	GoTemplate    bool              `json:"goTemplate"`
	Generators    []json.RawMessage `json:"generators"`
	TemplatePatch string            `json:"templatePatch"`
	Template      json.RawMessage   `json:"template"`
}

type argoGenerator struct {
	List *struct {
		Elements []parameters `json:"elements"`
	} `json:"list"`
	Clusters *struct {
		Selector struct {
			MatchLabels map[string]string `json:"matchLabels"`
		} `json:"selector"`
		Values parameters `json:"values"`
	} `json:"clusters"`
	Matrix *struct {
		Generators [2]json.RawMessage `json:"generators"`
	} `json:"matrix"`
	Git *struct {
		Directories []argoPattern `json:"directories"`
		Files       []argoPattern `json:"files"`
		Values      parameters    `json:"values"`
	} `json:"git"`
}

type argoPattern struct {
	Path    string `json:"path"`
	Exclude bool   `json:"exclude"`
}

// placing matches the changes of a template that minato would have to apply to know what goes where.
var placing = regexp.MustCompile(`\b(sources?|destination)"?:`)

// applicationSet returns the deployers of the Applications that the files determine, and one without a folder for each
// generator that depends on something else.
func applicationSet(value []byte, at *place) (all []deployer) {
	s := document.DecodeLenient[withSpec[argoSet]](value).Spec
	for _, generator := range s.Generators {
		generated := s.generate(generator, at)
		if placing.MatchString(s.TemplatePatch) || (bytes.Contains(generator, []byte(`"template":`)) &&
			placing.Match(generator)) {
			generated = nil
		}

		for _, p := range selected(generated, generator) {
			all = append(all, application(s.fill(s.Template, p), at)...)
		}

		if len(generated) == 0 {
			namespace := document.DecodeLenient[argoApplication](s.Template).Spec.Destination.Namespace
			if strings.Contains(namespace, "{{") {
				namespace = ""
			}
			all = append(all, deployer{UnrenderedSource: UnrenderedSource{Namespace: namespace, Values: value}})
		}
	}
	return all
}

func (s argoSet) generate(written []byte, at *place) (all []parameters) {
	switch g := document.DecodeLenient[argoGenerator](written); {
	case g.List != nil:
		return g.List.Elements
	case g.Clusters != nil: // one stands for all with these labels
		labels := g.Clusters.Selector.MatchLabels
		name := cmp.Or(normalize(k8slabels.Set(labels).String()), ownClusterName)
		return []parameters{{
			"name":           name,
			"nameNormalized": name,
			"server":         name,
			"values":         g.Clusters.Values,
			"metadata":       parameters{"labels": labels},
		}}
	case g.Matrix != nil:
		for _, first := range selected(s.generate(g.Matrix.Generators[0], at), g.Matrix.Generators[0]) {
			inner := s.fill(g.Matrix.Generators[1], first)
			for _, second := range selected(s.generate(inner, at), inner) {
				if len(all) <= maxDeployers {
					all = append(all, merged(second, first))
				}
			}
		}
	case g.Git != nil && at != nil:
		for _, top := range at.tops() {
			all = append(s.folders(top, g.Git.Directories), s.files(top, g.Git.Files, at)...)
			if len(all) > 0 {
				break
			}
		}
		for _, p := range all {
			values, _ := json.Marshal(g.Git.Values) // they came from JSON
			p["values"] = merged(document.DecodeLenient[parameters](s.fill(values, p)), asParameters(p["values"]))
		}
	}
	return all
}

// selected returns the elements that the selector of their generator keeps. Its values need not be valid as labels.
func selected(all []parameters, generator []byte) []parameters {
	written := document.DecodeLenient[struct {
		Selector metav1.LabelSelector `json:"selector"`
	}](generator).Selector

	var selector model.Selector
	for key, value := range written.MatchLabels {
		selector = append(selector, model.Requirement{Key: key, Values: []string{value}})
	}

	for _, e := range written.MatchExpressions {
		selector = append(selector, model.Requirement{
			Key:    e.Key,
			Values: e.Values,
			Not:    e.Operator == metav1.LabelSelectorOpNotIn || e.Operator == metav1.LabelSelectorOpDoesNotExist,
		})
	}

	if bytes.Contains(generator, []byte(`"clusters":`)) { // the files do not tell their names and labels
		return all
	}

	return slices.DeleteFunc(slices.Clone(all), func(p parameters) bool {
		has := map[string]string{}
		for _, r := range selector {
			if value, found := lookUp(p, r.Key); found {
				has[r.Key] = value
			}
		}
		return !selector.Matches(has)
	})
}

func asParameters(value any) parameters {
	p, _ := value.(parameters)
	return p
}

func (s argoSet) folders(top string, patterns []argoPattern) (all []parameters) {
	for _, include := range patterns {
		for _, folder := range foldersLike(top, strings.Split(path.Clean(include.Path), "/")) {
			below := filepath.ToSlash(strings.TrimPrefix(folder, top+string(filepath.Separator)))
			if !slices.ContainsFunc(patterns, func(p argoPattern) bool {
				matches, _ := path.Match(path.Clean(p.Path), below)
				return p.Exclude && matches
			}) {
				all = append(all, s.ofPath(below, ""))
			}
		}
	}
	return all
}

// foldersLike is filepath.Glob without hidden folders and without links, which could lead anywhere.
func foldersLike(top string, pattern []string) (all []string) {
	if len(pattern) == 0 {
		return []string{top}
	}
	entries, _ := os.ReadDir(top) // a folder that cannot be read has no match, and an invalid pattern has none
	for _, e := range entries {
		if matches, _ := path.Match(pattern[0], e.Name()); matches && e.IsDir() && e.Name()[0] != '.' {
			all = append(all, foldersLike(filepath.Join(top, e.Name()), pattern[1:])...)
		}
	}
	return all
}

func (s argoSet) files(top string, patterns []argoPattern, at *place) (all []parameters) {
	for _, include := range patterns {
		fixed, _, _ := strings.Cut(include.Path, "*")
		start := filepath.Join(top, path.Dir(fixed+"x"))
		pattern := glob(path.Clean(include.Path))
		if include.Exclude || start != realPath(start) || !document.IsSafeToRead(top, start) ||
			(start == top && top != document.GitRoot(at.file)) {
			continue
		}

		_ = filepath.WalkDir(start, func(file string, _ fs.DirEntry, _ error) error { // the walk returns no error
			below := filepath.ToSlash(strings.TrimPrefix(file, top+string(filepath.Separator)))
			if !pattern.MatchString(below) || !document.IsFile(file) || slices.ContainsFunc(patterns,
				func(p argoPattern) bool { return p.Exclude && glob(p.Path).MatchString(below) }) {
				return nil
			}

			for _, d := range at.documents(file) {
				value, _ := d.JSON()
				elements := document.DecodeLenient[[]parameters](value)
				if one := document.DecodeLenient[parameters](value); one != nil {
					elements = []parameters{one}
				}
				for _, e := range elements {
					all = append(all, merged(e, s.ofPath(path.Dir(below), path.Base(below))))
				}
			}
			return nil
		})
	}
	return all
}

var notInName = regexp.MustCompile(`[^a-z0-9.-]`)

func normalize(name string) string {
	return strings.Trim(notInName.ReplaceAllString(strings.ToLower(name), "-"), "-.")
}

func (s argoSet) ofPath(folder, file string) parameters {
	segments := strings.Split(folder, "/")
	p := parameters{
		"path":               folder,
		"basename":           path.Base(folder),
		"basenameNormalized": normalize(path.Base(folder)),
		"filename":           file,
		"filenameNormalized": normalize(file),
		"segments":           segments,
	}
	if s.GoTemplate {
		return parameters{"path": p}
	}

	flat := parameters{"path": folder}
	for name, value := range p {
		flat["path."+name] = value
	}

	for i, segment := range segments {
		flat["path["+strconv.Itoa(i)+"]"] = segment
	}
	return flat
}

var (
	jsonString  = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	placeholder = regexp.MustCompile(`\{\{\s*(.*?)\s*\}\}`)
	// unbounded matches what lets a template run forever or fill the memory:
	// loops, variables, and escaping again and again.
	unbounded = regexp.MustCompile(
		`\{\{-?\s*(range|template|block|define|with)\b|[\s(|{](js|html|urlquery)[\s|)}]|\$\w*\s*:?=`)
)

// fill replaces the parameters in the strings of a JSON value. A string that it cannot fill stays as it is.
func (s argoSet) fill(value []byte, p parameters) []byte {
	return jsonString.ReplaceAllFunc(value, func(written []byte) []byte {
		text := document.DecodeLenient[string](written)
		if !strings.Contains(text, "{{") {
			return written
		}

		if s.GoTemplate {
			text = execute(text, p)
		} else {
			text = placeholder.ReplaceAllStringFunc(text, func(one string) string {
				if value, found := lookUp(p, placeholder.FindStringSubmatch(one)[1]); found {
					return value
				}
				return one
			})
		}

		quoted, _ := json.Marshal(text) // a string has no error
		return quoted
	})
}

// lookUp returns the parameter with a name such as "cluster.address".
func lookUp(p parameters, name string) (_ string, found bool) {
	if value, ok := p[name]; ok {
		return fmt.Sprint(value), true
	}
	if first, rest, nested := strings.Cut(name, "."); nested {
		return lookUp(asParameters(p[first]), rest)
	}
	return "", false
}

// width matches the start of a verb of printf, whose numbers could ask for any amount of memory.
var width = regexp.MustCompile(`%[^a-zA-Z%]+`)

// short cuts a text that is longer than any path or name.
func short(text string) string { return text[:min(len(text), 1024)] }

// execute knows the functions that paths and names commonly use. Those of Argo CD could also read the environment.
func execute(text string, p parameters) string {
	t, err := template.New("").Funcs(template.FuncMap{
		"normalize":  normalize,
		"lower":      strings.ToLower,
		"base":       path.Base,
		"dir":        path.Dir,
		"trim":       strings.TrimSpace,
		"trimPrefix": func(prefix, s string) string { return strings.TrimPrefix(s, prefix) },
		"trimSuffix": func(suffix, s string) string { return strings.TrimSuffix(s, suffix) },
		"replace":    func(old, with, s string) string { return strings.ReplaceAll(short(s), old, short(with)) },
		"printf": func(format string, v ...any) string {
			return fmt.Sprintf(short(width.ReplaceAllString(format, "%")), v...)
		},
		"default": func(fallback, value any) any {
			if set, _ := template.IsTrue(value); set {
				return value
			}
			return fallback
		},
	}).Parse(text)

	var filled strings.Builder
	if err != nil || unbounded.MatchString(text) || t.Execute(&filled, p) != nil ||
		strings.Contains(filled.String(), "<no value>") {
		return text
	}
	return filled.String()
}
