package repository

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
)

// The two ways to name the cluster that Argo CD runs in.
const ownClusterName, ownClusterServer = "in-cluster", "https://kubernetes.default.svc"

type argoApplication struct {
	Metadata named `json:"metadata"`
	Spec     struct {
		Source      json.RawMessage   `json:"source"`
		Sources     []json.RawMessage `json:"sources"`
		Destination struct {
			Name      string `json:"name"`
			Server    string `json:"server"`
			Namespace string `json:"namespace"`
		} `json:"destination"`
	} `json:"spec"`
}

type argoSource struct {
	RepoURL        string          `json:"repoURL"`
	Path           string          `json:"path"`
	Chart          string          `json:"chart"`
	Ref            string          `json:"ref"`
	TargetRevision string          `json:"targetRevision"`
	Plugin         json.RawMessage `json:"plugin"`
	Helm           argoHelm        `json:"helm"`
	Directory      struct {
		Recurse bool   `json:"recurse"`
		Include string `json:"include"`
		Exclude string `json:"exclude"`
	} `json:"directory"`
	Kustomize struct {
		Namespace             string            `json:"namespace"`
		NamePrefix            string            `json:"namePrefix"`
		NameSuffix            string            `json:"nameSuffix"`
		CommonLabels          map[string]string `json:"commonLabels"`
		LabelWithoutSelector  bool              `json:"labelWithoutSelector"`
		LabelIncludeTemplates bool              `json:"labelIncludeTemplates"`
		CommonAnnotations     map[string]string `json:"commonAnnotations"`
		Patches               []kustomize.Patch `json:"patches"`
		Components            []string          `json:"components"`
	} `json:"kustomize"`
}

// application returns a deployer for each source of an Application.
func application(value []byte, at *place) (all []deployer) {
	a := document.DecodeLenient[argoApplication](value)
	to := a.Spec.Destination
	to.Namespace = placeholder.ReplaceAllLiteralString(to.Namespace, "${namespace}") // its ApplicationSet left it open
	cluster := cmp.Or(to.Name, strings.TrimSuffix(to.Server, "/"))
	if cluster == ownClusterName || strings.HasPrefix(cluster, ownClusterServer) {
		cluster = ""
	}

	single := len(a.Spec.Sources) == 0
	if single {
		a.Spec.Sources = []json.RawMessage{a.Spec.Source}
	}

	for i, written := range a.Spec.Sources {
		s := document.DecodeLenient[argoSource](written)
		if s.Ref != "" && s.Path+s.Chart == "" { // it only has the values of a chart
			continue
		}

		d := deployer{
			cluster:   cluster,
			namespace: to.Namespace,
			plain:     s.chooser(),
			edit:      s.edit,
			UnrenderedSource: UnrenderedSource{
				Namespace: to.Namespace,
				Release:   cmp.Or(s.Helm.ReleaseName, a.Metadata.Name),
				Values:    written,
			},
		}

		field := map[bool]string{true: "spec.source", false: fmt.Sprintf("spec.sources[%d]", i)}[single]
		switch folder := at.find(s.Path, s.isAt); {
		case s.Chart != "" || (strings.HasPrefix(s.RepoURL, "oci://") && path.Clean(s.Path) == "."):
			d.chart = s.release(value, field, "", at)
			d.part = field
		case folder != "" && (!helm.IsChart(folder) || (hasKustomization(folder) &&
			!bytes.Contains(written, []byte(`"helm":`)))):
			d.folder = folder
		case folder != "" && s.Plugin == nil:
			d.chart = s.release(value, field, folder, at)
			d.part = field
		}
		all = append(all, d)
	}
	return all
}

// isAt reports whether a folder looks like a clone of the source's repository.
func (s argoSource) isAt(top string) bool {
	name := strings.TrimSuffix(path.Base(s.RepoURL), ".git")
	config, _ := os.ReadFile(filepath.Join(top, ".git", "config")) // without it, only the name counts
	return filepath.Base(top) == name || regexp.MustCompile(`(?m)/`+regexp.QuoteMeta(name)+`(\.git)?/?$`).Match(config)
}

func (s argoSource) chooser() func(path string, isFolder bool) bool {
	include := glob(cmp.Or(s.Directory.Include, "*"))
	exclude := glob(s.Directory.Exclude)
	return func(path string, isFolder bool) bool {
		if isFolder {
			return s.Directory.Recurse
		}
		return include.MatchString(path) && !exclude.MatchString(path)
	}
}

// glob compiles a pattern of Argo CD, whose * also matches a slash. An invalid one matches no file.
func glob(pattern string) *regexp.Regexp {
	compiled, err := regexp.Compile("^(" + strings.NewReplacer(`\*\*/`, "(.*/)?", `\*`, ".*", `\?`, ".", `\{`, "(", `\}`,
		")", ",", "|", `\[`, "[", `\]`, "]").Replace(regexp.QuoteMeta(pattern)) + ")$")
	if err != nil {
		return regexp.MustCompile("^$")
	}
	return compiled
}

func (s argoSource) edit(k *kustomize.Kustomization) {
	own := s.Kustomize
	k.Namespace = cmp.Or(own.Namespace, k.Namespace)
	k.NamePrefix = cmp.Or(own.NamePrefix, k.NamePrefix)
	k.NameSuffix, k.Patches = cmp.Or(own.NameSuffix, k.NameSuffix), append(k.Patches, own.Patches...)
	k.Components, k.CommonAnnotations = append(k.Components, own.Components...), merged(k.CommonAnnotations,
		own.CommonAnnotations)
	if len(own.CommonLabels) > 0 {
		k.Labels = append(k.Labels, kustomize.Label{
			Pairs:            own.CommonLabels,
			IncludeSelectors: !own.LabelWithoutSelector,
			IncludeTemplates: own.LabelIncludeTemplates,
		})
	}
}

// skipMark keeps Argo CD from reading a file of a folder without a kustomization.
const skipMark = "+argocd:skip-file-rendering"

// argoExcludes reports whether Argo CD leaves an object out. Since version 3, its default settings exclude endpoints.
// Without a setting in the files, these defaults count.
func (s *survey) argoExcludes(d *document.Document) bool {
	kind := d.Header().Kind
	if kind != "EndpointSlice" && kind != "Endpoints" {
		return false
	}
	listed := regexp.MustCompile(`(?m)^[^#\n]*\b` + kind + `\b`)
	for _, text := range s.argoExclusions() {
		if !listed.MatchString(text) {
			return false
		}
	}
	return true
}

// readArgoExclusions returns each value of the setting resource.exclusions, also in patches and in the values of
// charts.
func (s *survey) readArgoExclusions() (all []string) {
	for _, chart := range s.charts {
		if file := filepath.Join(filepath.Dir(chart.files[0]), "values.yaml"); document.IsFile(file) {
			s.documents(file)
		}
	}

	for _, documents := range s.read {
		for _, d := range documents {
			if d.Mentions("resource.exclusions") {
				all = append(all, "")
				document.WalkLeaves(d.Field(""), "", func(path, text string) {
					if strings.HasSuffix(path, ".resource.exclusions") {
						all[len(all)-1] += text
					}
				})
			}
		}
	}
	return all
}
