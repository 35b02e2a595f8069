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
	Source          *document.Document // the document that defines the release
	SourceField     string             // the release's field within Source
	Name, Namespace string
	Chart           Chart
	Values          []Values  // later elements take precedence
	Settings        []Setting // take precedence over Values
	KubeVersion     string
	APIVersions     []string
	// UnreadValues names the sources of values that could not be read, such as Secrets.
	UnreadValues []string
	// ValuesGuessed is true if the release's real values are unknown. A rendering error may then be caused just by a
	// missing required value.
	ValuesGuessed bool
	// Err says why the release cannot be rendered.
	Err error

	chartDirName  string   // display name of Chart.Dir
	defaultValues []Values // the chart's values.yaml, which Helm reads itself
}

// SetChartDir points the release to a local chart in dir, which must stay within rootDir. displayName formats paths for
// messages.
func (rel *Release) SetChartDir(rootDir, dir string, displayName func(string) string) {
	local := Release{Chart: Chart{Dir: dir, RootDir: rootDir}}
	values := filepath.Join(dir, "values.yaml")
	local.AddValuesFile(rootDir, values, displayName(values))

	rel.Chart = local.Chart
	rel.chartDirName = displayName(dir)
	rel.defaultValues = local.Values
}

// Failf records an error that would prevent the release from being deployed.
func (rel *Release) Failf(format string, v ...any) { rel.Err = releaseError(fmt.Sprintf(format, v...)) }

// AddMissingValuesFile records a values file that cannot be read, such as a remote one.
func (rel *Release) AddMissingValuesFile(file string) {
	file, _, _ = strings.Cut(redact.URL(file), "?")
	rel.UnreadValues = append(rel.UnreadValues, path.Base(file))
}

// Setting is a single value override, like Helm's --set flag.
type Setting struct {
	Name        string `json:"name"`
	Value       string `json:"value"`
	ForceString bool   `json:"forceString"`
}

var commaPattern = regexp.MustCompile(`\\?,`)

// helmFlag returns the setting as a --set or --set-string argument. Commas are escaped, except in a list such as {a,b}.
func (s Setting) helmFlag() string {
	isList := strings.HasPrefix(s.Value, "{") && strings.HasSuffix(s.Value, "}")
	if !isList {
		s.Value = commaPattern.ReplaceAllString(s.Value, `\,`)
	}

	flag := "--set="
	if s.ForceString {
		flag = "--set-string="
	}
	return flag + s.Name + "=" + s.Value
}

// Result is the outcome of rendering a Release.
type Result struct {
	Documents []*document.Document
	Problems  []document.Diagnostic
	Complete  bool // false if the real release may have more objects
}

// crdKindLine identifies CRDs. They are dropped, because they are large and do not affect connections.
const crdKindLine = "\nkind: CustomResourceDefinition\n"

// StartRender begins to render a release in the background, and returns a function that waits for the result. Call wait
// on the goroutine that called Start, because documents are not safe for concurrent use. If r is nil, the release is
// reported as unrendered.
func (r *Renderer) StartRender(rel Release) (wait func() Result) {
	if r == nil {
		return func() Result { return Result{Problems: []document.Diagnostic{rel.UnrenderedWarning()}} }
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
			if !d.Mentions(crdKindLine) && d.IsObject() && remainsAfterInstall(d.Header()) {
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

// remainsAfterInstall reports whether an object stays in the cluster. Hooks that exist only during a test, an
// installation or an uninstallation do not.
func remainsAfterInstall(h document.Header) bool {
	hook := h.Metadata.Annotations["helm.sh/hook"]
	if hook == "" {
		return true
	}
	if h.Kind == "Job" || h.Kind == "Pod" {
		return false
	}

	deletePolicy := h.Metadata.Annotations["helm.sh/hook-delete-policy"]
	return strings.Contains(hook, "-install") && !strings.Contains(deletePolicy, "hook-succeeded")
}

// UnrenderedWarning returns the warning for a release that was skipped because Helm is not enabled.
func (rel Release) UnrenderedWarning() document.Diagnostic {
	return rel.describeFailure(errors.New("--helm renders it"))
}

func (rel Release) newWarning(text string) document.Diagnostic {
	return document.Diagnostic{
		Position: rel.Source.Locate(rel.SourceField),
		Warning:  true,
		Reason:   rel.Title + ": " + text,
	}
}

// buildResult wraps Helm's output in documents whose positions point to the release's values, or else to the release
// itself.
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
		if problem != nil { // omit problem.Reason, which may quote a secret value
			result.Complete = false
			result.Problems = append(result.Problems, rel.newWarning("cannot read the output of "+d.Template()))
			continue
		}

		if rest := d.IgnoredRest(); rest != nil {
			result.Problems = append(result.Problems, rel.newWarning("in "+d.Template()+", "+rest.Reason))
		}

		template, isLocal := rel.templateFile(d)
		doc := document.NewRendered(value, file, run, func(field string) document.Position {
			position := locateValue(slices.Concat(rel.defaultValues, rel.Values), d, field)
			// A chart directory that is rendered on its own has no HelmRelease or Application, so point to the template file.
			if position.File == "" && isLocal && filepath.Base(file) == ChartFile {
				return document.Position{File: template}
			}
			position = cmp.Or(position, rel.Source.Locate(rel.SourceField))
			position.Template = template
			position.Text = ""
			return position
		})

		doc.FoundInDirectory = true
		doc.Chart = &document.Chart{Downloaded: !isLocal, MissingValuesNote: missingValuesNote}
		result.Documents = append(result.Documents, doc)
	}
	return result
}

// templateFile returns the name of the template that produced d, and whether it is a file in the local chart directory.
func (rel Release) templateFile(d *document.Document) (name string, isLocal bool) {
	_, relPath, _ := strings.Cut(d.Template(), "/") // strip the chart name
	if rel.Chart.Dir != "" && filepath.IsLocal(relPath) && document.IsFile(filepath.Join(rel.Chart.Dir, relPath)) {
		return filepath.Join(rel.chartDirName, relPath), true
	}
	return d.Template(), false
}

// describeFailure converts a rendering error into a one-line warning without secrets. The warning gets the code
// ChartFails if the release would also fail in a real cluster.
func (rel Release) describeFailure(err error) document.Diagnostic {
	message := redact.Text(rel.redactValues(err.Error()))
	message = strings.Join(strings.Fields(message), " ")
	text := []rune(message)
	if len(text) > 300 { // keep the end: Helm prints the cause after the template call stack
		text = []rune(fmt.Sprintf("%s … %s", string(text[:80]), string(text[len(text)-220:])))
	}

	if rel.isDefiniteFailure(err) {
		return rel.Source.NewWarning(model.ChartFails, rel.SourceField, "its chart cannot be rendered: "+string(text))
	}
	return rel.newWarning("its chart was not rendered: " + string(text))
}

// isDefiniteFailure reports whether err is an error in the release that cannot be blamed on missing or guessed values,
// unresolved variables, or the assumed Kubernetes version.
func (rel Release) isDefiniteFailure(err error) bool {
	if _, ok := errors.AsType[releaseError](err); !ok || len(rel.UnreadValues) > 0 {
		return false
	}

	message := err.Error()
	if rel.ValuesGuessed && !strings.HasPrefix(message, "parse error") {
		return false
	}
	return !strings.Contains(message, "${") && !strings.Contains(message, "kubeVersion")
}
