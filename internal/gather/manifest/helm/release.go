package helm

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
	"minato/internal/text/redact"
)

// Release is a chart with its values.
type Release struct {
	Title           string             // for messages, such as "HelmRelease shop/web"
	Source          *document.Document // that asks for the release
	SourceField     string             // of Written
	Name, Namespace string
	Chart           Chart
	Values          []Values  // a later one overrides an earlier one
	Settings        []Setting // override the Values
	KubeVersion     string
	APIVersions     []string
	// UnreadValues names the sources of values that are not known, such as Secrets.
	UnreadValues []string
	// ValuesGuessed says that nothing deploys the chart with these values, so it may well demand others.
	ValuesGuessed bool
	// Err says why the release cannot be rendered.
	Err error

	chartDirName string   // of Chart.Dir, for the user
	defaults     []Values // of that folder; Helm reads them itself
}

// SetChartDir sets a chart of the repository. name returns a path as the user knows it.
func (rel *Release) SetChartDir(rootDir, dir string, displayName func(string) string) {
	local := Release{Chart: Chart{Dir: dir, RootDir: rootDir}}
	values := filepath.Join(dir, "values.yaml")
	local.AddValuesFile(rootDir, values, displayName(values))
	rel.Chart, rel.chartDirName, rel.defaults = local.Chart, displayName(dir), local.Values
}

// Failf records a mistake with which the release cannot be deployed.
func (rel *Release) Failf(format string, v ...any) { rel.Err = releaseError(fmt.Sprintf(format, v...)) }

// AddMissingValuesFile records a file of values that is out of reach.
func (rel *Release) AddMissingValuesFile(file string) {
	file, _, _ = strings.Cut(redact.URL(file), "?")
	rel.UnreadValues = append(rel.UnreadValues, path.Base(file))
}

// Setting is one value, as for Helm's --set.
type Setting struct {
	Name        string `json:"name"`
	Value       string `json:"value"`
	ForceString bool   `json:"forceString"`
}

var commaPattern = regexp.MustCompile(`\\?,`)

func (s Setting) helmFlag() string {
	if !strings.HasPrefix(s.Value, "{") || !strings.HasSuffix(s.Value, "}") { // that is a list
		s.Value = commaPattern.ReplaceAllString(s.Value, `\,`)
	}
	return map[bool]string{false: "--set=", true: "--set-string="}[s.ForceString] + s.Name + "=" + s.Value
}

// Result is a Release after Helm.
type Result struct {
	Documents []*document.Document
	Problems  []document.Diagnostic
	Complete  bool // the real release has no other objects
}

// crdKindLine matches the CRDs, which are large, and on which no connection depends.
const crdKindLine = "\nkind: CustomResourceDefinition\n"

// Start renders a release in the background. The caller's goroutine calls wait, since documents are not safe for
// concurrent use. r may be nil.
func (r *Renderer) Start(rel Release) (wait func() Result) {
	if r == nil {
		return func() Result { return Result{Problems: []document.Diagnostic{rel.UnrenderedProblem()}} }
	}

	values := mergeValues(rel.Values)
	rel.UnreadValues = append(rel.UnreadValues, rel.portVariables(values)...)
	var rendered []*document.Document
	done := make(chan error, 1)
	go func() {
		if rel.Err != nil {
			done <- rel.Err
			return
		}

		text, err := r.runTemplate(rel, values)
		if r.renderedBytes.Add(int64(len(text))) > maxRenderedBytes {
			text = nil
			err = fmt.Errorf("all charts together are larger than %d MiB", maxRenderedBytes>>20)
		}

		for _, d := range document.Split("", text) {
			if !d.Mentions(crdKindLine) && d.IsObject() && isPersistent(d.Header()) {
				rendered = append(rendered, d)
			}
		}
		done <- err
	}()

	return func() Result {
		if err := <-done; err != nil {
			return Result{Problems: []document.Diagnostic{rel.describeFailure(err)}}
		}
		return rel.buildResult(rendered)
	}
}

// isPersistent is false for the objects that exist only during a test, an installation or a removal.
func isPersistent(h document.Header) bool {
	hook := h.Metadata.Annotations["helm.sh/hook"]
	return hook == "" || (h.Kind != "Job" && h.Kind != "Pod" && strings.Contains(hook, "-install") &&
		!strings.Contains(h.Metadata.Annotations["helm.sh/hook-delete-policy"], "hook-succeeded"))
}

// UnrenderedProblem is the Problem of a release without a Renderer.
func (rel Release) UnrenderedProblem() document.Diagnostic {
	return rel.describeFailure(errors.New("--helm renders it"))
}

func (rel Release) newWarning(text string) document.Diagnostic {
	return document.Diagnostic{
		Position: rel.Source.Locate(rel.SourceField),
		Warning:  true,
		Reason:   rel.Title + ": " + text,
	}
}

func (rel Release) buildResult(rendered []*document.Document) Result {
	result := Result{Complete: len(rel.UnreadValues) == 0}
	missingValuesNote := ""
	if !result.Complete {
		p := rel.newWarning("rendered without the values of " + strings.Join(rel.UnreadValues, ", "))
		result.Problems = append(result.Problems, p)
		missingValuesNote = p.Reason
	}

	file, run := rel.Source.Origin()
	for _, d := range rendered {
		value, problem := d.JSON()
		if problem != nil { // its reason may quote a value
			result.Complete = false
			result.Problems = append(result.Problems, rel.newWarning("cannot read the output of "+d.Template()))
			continue
		}

		template, isLocal := rel.templateFile(d)
		doc := document.NewRendered(value, file, run, func(field string) document.Position {
			position := locateValue(slices.Concat(rel.defaults, rel.Values), d, field)
			if position.File == "" && isLocal && filepath.Base(file) == ChartFile { // there is no release to point to
				return document.Position{File: template}
			}
			position = cmp.Or(position, rel.Source.Locate(rel.SourceField))
			position.Template = template
			position.Text = ""
			return position
		})

		doc.Discovered = true
		doc.Chart = &document.Chart{Downloaded: !isLocal, MissingValuesNote: missingValuesNote}
		result.Documents = append(result.Documents, doc)
	}
	return result
}

// templateFile returns the file that a document comes from, and whether that is in the chart's folder.
func (rel Release) templateFile(d *document.Document) (name string, isLocal bool) {
	_, relPath, _ := strings.Cut(d.Template(), "/") // after the name of the chart
	if rel.Chart.Dir != "" && filepath.IsLocal(relPath) && document.IsFile(filepath.Join(rel.Chart.Dir, relPath)) {
		return filepath.Join(rel.chartDirName, relPath), true
	}
	return d.Template(), false
}

// describeFailure is one line. It is a doubt if the chart refuses values that are all known.
func (rel Release) describeFailure(err error) document.Diagnostic {
	text := []rune(strings.Join(strings.Fields(redact.Text(rel.redactValues(err.Error()))), " "))
	if len(text) > 300 { // the cause follows the calls of the templates
		text = []rune(fmt.Sprintf("%s … %s", string(text[:80]), string(text[len(text)-220:])))
	}
	p := rel.newWarning("its chart was not rendered: " + string(text))
	_, refused := errors.AsType[releaseError](err)
	if refused && (!rel.ValuesGuessed || strings.HasPrefix(err.Error(), "parse error")) && len(rel.UnreadValues) == 0 &&
		!strings.Contains(err.Error(), "${") && !strings.Contains(err.Error(), "kubeVersion") {
		p = rel.Source.NewWarning(model.ChartFails, rel.SourceField, "its chart cannot be rendered: "+string(text))
	}
	return p
}
