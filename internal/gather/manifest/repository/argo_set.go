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

// templateParameters holds the template values for one Application of an ApplicationSet. Its structure is user-defined.
type templateParameters = map[string]any

type argoApplicationSet struct {
	GoTemplate    bool              `json:"goTemplate"`
	Generators    []json.RawMessage `json:"generators"`
	TemplatePatch string            `json:"templatePatch"`
	Template      json.RawMessage   `json:"template"`
}

type argoGenerator struct {
	List *struct {
		Elements []templateParameters `json:"elements"`
	} `json:"list"`
	Clusters *struct {
		Selector struct {
			MatchLabels map[string]string `json:"matchLabels"`
		} `json:"selector"`
		Values templateParameters `json:"values"`
	} `json:"clusters"`
	Matrix *struct {
		Generators [2]json.RawMessage `json:"generators"`
	} `json:"matrix"`
	Git *struct {
		Directories []gitGeneratorPath `json:"directories"`
		Files       []gitGeneratorPath `json:"files"`
		Values      templateParameters `json:"values"`
	} `json:"git"`
}

type gitGeneratorPath struct {
	Path    string `json:"path"`
	Exclude bool   `json:"exclude"`
}

// sourceOrDestinationPattern matches template overrides that change an Application's source or destination.
var sourceOrDestinationPattern = regexp.MustCompile(`\b(sources?|destination)"?:`)

// applicationSetDeployers returns a deployer for each source of each Application that an ApplicationSet generates. A
// generator that minato cannot evaluate yields a deployer without a directory, which is reported as unrendered.
func applicationSetDeployers(value []byte, origin *deployerFile) (deployers []deployer) {
	s := document.DecodeLenient[objectWithSpec[argoApplicationSet]](value).Spec
	for _, generator := range s.Generators {
		generated := s.runGenerator(generator, origin)
		// minato does not apply template overrides. If one changes the source or destination, the result is unknown.
		overridesTemplate := bytes.Contains(generator, []byte(`"template":`)) && sourceOrDestinationPattern.Match(generator)
		if overridesTemplate || sourceOrDestinationPattern.MatchString(s.TemplatePatch) {
			generated = nil
		}

		for _, p := range filterBySelector(generated, generator) {
			application := s.substituteParameters(s.Template, p)
			deployers = append(deployers, applicationDeployers(application, origin)...)
		}

		if len(generated) == 0 {
			namespace := document.DecodeLenient[argoApplication](s.Template).Spec.Destination.Namespace
			if strings.Contains(namespace, "{{") {
				namespace = ""
			}
			deployers = append(deployers, deployer{UnrenderedSource: UnrenderedSource{Namespace: namespace, Values: value}})
		}
	}
	return deployers
}

// runGenerator returns the parameter sets of a list, clusters, matrix or git generator. It returns nil for other types.
func (s argoApplicationSet) runGenerator(generator []byte, origin *deployerFile) (generated []templateParameters) {
	switch g := document.DecodeLenient[argoGenerator](generator); {
	case g.List != nil:
		return g.List.Elements
	case g.Clusters != nil: // one synthetic cluster represents all clusters with these labels
		labels := g.Clusters.Selector.MatchLabels
		name := cmp.Or(normalizeName(k8slabels.Set(labels).String()), inClusterName)
		return []templateParameters{{
			"name":           name,
			"nameNormalized": name,
			"server":         name,
			"values":         g.Clusters.Values,
			"metadata":       templateParameters{"labels": labels},
		}}
	case g.Matrix != nil:
		// Combine each result of the first generator with each result of the second, which may use the first's parameters.
		outer := g.Matrix.Generators[0]
		for _, first := range filterBySelector(s.runGenerator(outer, origin), outer) {
			inner := s.substituteParameters(g.Matrix.Generators[1], first)
			for _, second := range filterBySelector(s.runGenerator(inner, origin), inner) {
				if len(generated) <= maxDeployers {
					generated = append(generated, mergeMaps(second, first))
				}
			}
		}
	case g.Git != nil && origin != nil:
		// The repository's root is not certain, so try each candidate until the patterns match something.
		for _, top := range origin.candidateRepoDirs() {
			generated = append(s.generateFromDirs(top, g.Git.Directories), s.generateFromFiles(top, g.Git.Files, origin)...)
			if len(generated) > 0 {
				break
			}
		}
		for _, p := range generated {
			rawValues, _ := json.Marshal(g.Git.Values) // cannot fail: the values were decoded from JSON
			values := document.DecodeLenient[templateParameters](s.substituteParameters(rawValues, p))
			p["values"] = mergeMaps(values, asParameters(p["values"]))
		}
	}
	return generated
}

// filterBySelector returns the elements that match the generator's selector. The selector is built by hand, because its
// values need not be valid label values.
func filterBySelector(elements []templateParameters, generator []byte) []templateParameters {
	labelSelector := document.DecodeLenient[struct {
		Selector metav1.LabelSelector `json:"selector"`
	}](generator).Selector

	var selector model.Selector
	for key, value := range labelSelector.MatchLabels {
		selector = append(selector, model.Requirement{Key: key, Values: []string{value}})
	}

	for _, e := range labelSelector.MatchExpressions {
		selector = append(selector, model.Requirement{
			Key:    e.Key,
			Values: e.Values,
			Not:    e.Operator == metav1.LabelSelectorOpNotIn || e.Operator == metav1.LabelSelectorOpDoesNotExist,
		})
	}

	if bytes.Contains(generator, []byte(`"clusters":`)) { // real cluster names and labels are not in the files
		return elements
	}

	return slices.DeleteFunc(slices.Clone(elements), func(p templateParameters) bool {
		values := map[string]string{}
		for _, r := range selector {
			if value, found := lookupParameter(p, r.Key); found {
				values[r.Key] = value
			}
		}
		return !selector.Matches(values)
	})
}

func asParameters(value any) templateParameters {
	p, _ := value.(templateParameters)
	return p
}

// generateFromDirs implements the git directory generator: one parameter set for each matching directory below top.
func (s argoApplicationSet) generateFromDirs(top string, patterns []gitGeneratorPath) (generated []templateParameters) {
	for _, include := range patterns {
		for _, dir := range globDirs(top, strings.Split(path.Clean(include.Path), "/")) {
			relPath := filepath.ToSlash(strings.TrimPrefix(dir, top+string(filepath.Separator)))
			excludes := func(p gitGeneratorPath) bool {
				matches, _ := path.Match(path.Clean(p.Path), relPath)
				return p.Exclude && matches
			}
			if !slices.ContainsFunc(patterns, excludes) {
				generated = append(generated, s.pathParameters(relPath, ""))
			}
		}
	}
	return generated
}

// globDirs is like filepath.Glob for directories, with the pattern split into segments. It skips hidden directories and
// symlinks, which could point anywhere.
func globDirs(top string, pattern []string) (dirs []string) {
	if len(pattern) == 0 {
		return []string{top}
	}

	entries, _ := os.ReadDir(top) // unreadable directories and invalid patterns yield no matches
	for _, e := range entries {
		if matches, _ := path.Match(pattern[0], e.Name()); matches && e.IsDir() && e.Name()[0] != '.' {
			dirs = append(dirs, globDirs(filepath.Join(top, e.Name()), pattern[1:])...)
		}
	}
	return dirs
}

// generateFromFiles implements the git file generator: one parameter set for each object in the matching files below
// top.
func (s argoApplicationSet) generateFromFiles(
	top string, patterns []gitGeneratorPath, origin *deployerFile,
) (generated []templateParameters) {
	for _, include := range patterns {
		// Walk only the directory before the first wildcard: "apps" for "apps/web-*". The "x" replaces the wildcard.
		fixed, _, _ := strings.Cut(include.Path, "*")
		start := filepath.Join(top, path.Dir(fixed+"x"))
		pattern := compileGlob(path.Clean(include.Path))
		if include.Exclude || start != realPath(start) || !document.IsSafeToRead(top, start) {
			continue
		}
		// Walk all of top only if it is the git root, and not just a guess at the repository's root.
		if start == top && top != origin.tree.Root(origin.file) {
			continue
		}

		_ = filepath.WalkDir(start, func(file string, _ fs.DirEntry, _ error) error { // the callback never fails
			relPath := filepath.ToSlash(strings.TrimPrefix(file, top+string(filepath.Separator)))
			excludes := func(p gitGeneratorPath) bool { return p.Exclude && compileGlob(p.Path).MatchString(relPath) }
			if !pattern.MatchString(relPath) || !document.IsFile(file) || slices.ContainsFunc(patterns, excludes) {
				return nil
			}

			for _, d := range origin.loadDocuments(file) {
				value, _ := d.JSON()
				// A document holds either a list of parameter sets or a single one.
				elements := document.DecodeLenient[[]templateParameters](value)
				if element := document.DecodeLenient[templateParameters](value); element != nil {
					elements = []templateParameters{element}
				}
				for _, e := range elements {
					generated = append(generated, mergeMaps(e, s.pathParameters(path.Dir(relPath), path.Base(relPath))))
				}
			}
			return nil
		})
	}
	return generated
}

var invalidNameChar = regexp.MustCompile(`[^a-z0-9.-]`)

func normalizeName(name string) string {
	return strings.Trim(invalidNameChar.ReplaceAllString(strings.ToLower(name), "-"), "-.")
}

// pathParameters returns the "path" parameters of the git generator: nested for Go templates, and flat otherwise.
func (s argoApplicationSet) pathParameters(dir, file string) templateParameters {
	segments := strings.Split(dir, "/")
	p := templateParameters{
		"path":               dir,
		"basename":           path.Base(dir),
		"basenameNormalized": normalizeName(path.Base(dir)),
		"filename":           file,
		"filenameNormalized": normalizeName(file),
		"segments":           segments,
	}
	if s.GoTemplate {
		return templateParameters{"path": p}
	}

	flat := templateParameters{"path": dir}
	for name, value := range p {
		flat["path."+name] = value
	}

	for i, segment := range segments {
		flat["path["+strconv.Itoa(i)+"]"] = segment
	}
	return flat
}

var (
	jsonString         = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	placeholderPattern = regexp.MustCompile(`\{\{\s*(.*?)\s*\}\}`)
	// unboundedTemplatePattern matches constructs that could make a template run forever or exhaust memory: loops,
	// variables and repeated escaping.
	unboundedTemplatePattern = regexp.MustCompile(
		`\{\{-?\s*(range|template|block|define|with)\b|[\s(|{](js|html|urlquery)[\s|)}]|\$\w*\s*:?=`)
)

// substituteParameters expands the templates in all strings of a JSON value. Templates that cannot be expanded are left
// unchanged.
func (s argoApplicationSet) substituteParameters(value []byte, p templateParameters) []byte {
	return jsonString.ReplaceAllFunc(value, func(written []byte) []byte {
		text := document.DecodeLenient[string](written)
		if !strings.Contains(text, "{{") {
			return written
		}

		if s.GoTemplate {
			text = executeTemplate(text, p)
		} else {
			text = placeholderPattern.ReplaceAllStringFunc(text, func(placeholder string) string {
				if value, found := lookupParameter(p, placeholderPattern.FindStringSubmatch(placeholder)[1]); found {
					return value
				}
				return placeholder
			})
		}

		quoted, _ := json.Marshal(text) // cannot fail for a string
		return quoted
	})
}

// lookupParameter returns a parameter as a string. A dotted name such as "cluster.address" may refer to a nested value.
func lookupParameter(p templateParameters, name string) (_ string, found bool) {
	if value, ok := p[name]; ok {
		return fmt.Sprint(value), true
	}
	if first, rest, nested := strings.Cut(name, "."); nested {
		return lookupParameter(asParameters(p[first]), rest)
	}
	return "", false
}

// printfWidthPattern matches the flags and width of a printf verb. They are removed, because a large width could
// exhaust memory.
var printfWidthPattern = regexp.MustCompile(`%[^a-zA-Z%]+`)

// truncateText limits text to 1024 bytes, which is more than any path or name needs.
func truncateText(text string) string { return text[:min(len(text), 1024)] }

// executeTemplate expands a Go template, or returns it unchanged on failure. It provides only the functions commonly
// used in paths and names, because Argo CD's full set could also read the environment.
func executeTemplate(text string, p templateParameters) string {
	t, err := template.New("").Funcs(template.FuncMap{
		"normalize":  normalizeName,
		"lower":      strings.ToLower,
		"base":       path.Base,
		"dir":        path.Dir,
		"trim":       strings.TrimSpace,
		"trimPrefix": func(prefix, s string) string { return strings.TrimPrefix(s, prefix) },
		"trimSuffix": func(suffix, s string) string { return strings.TrimSuffix(s, suffix) },
		"replace": func(old, with, s string) string {
			return strings.ReplaceAll(truncateText(s), old, truncateText(with))
		},
		"printf": func(format string, v ...any) string {
			return fmt.Sprintf(truncateText(printfWidthPattern.ReplaceAllString(format, "%")), v...)
		},
		"default": func(fallback, value any) any {
			if set, _ := template.IsTrue(value); set {
				return value
			}
			return fallback
		},
	}).Parse(text)
	if err != nil || unboundedTemplatePattern.MatchString(text) {
		return text
	}

	var filled strings.Builder
	err = t.Execute(&filled, p)
	if err != nil || strings.Contains(filled.String(), "<no value>") {
		return text
	}
	return filled.String()
}
