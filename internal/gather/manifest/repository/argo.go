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

// Argo CD refers to the cluster that it runs in by this name or by this URL.
const inClusterName, inClusterServer = "in-cluster", "https://kubernetes.default.svc"

type argoApplication struct {
	Metadata objectRef `json:"metadata"`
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

// applicationDeployers returns one deployer for each source of an Argo CD Application.
func applicationDeployers(value []byte, origin *deployerFile) (deployers []deployer) {
	a := document.DecodeLenient[argoApplication](value)
	destination := a.Spec.Destination
	// An unresolved ApplicationSet parameter becomes a variable, which is later treated as an unknown value.
	destination.Namespace = placeholderPattern.ReplaceAllLiteralString(destination.Namespace, "${namespace}")
	cluster := cmp.Or(destination.Name, strings.TrimSuffix(destination.Server, "/"))
	if cluster == inClusterName || strings.HasPrefix(cluster, inClusterServer) {
		cluster = ""
	}

	single := len(a.Spec.Sources) == 0
	if single {
		a.Spec.Sources = []json.RawMessage{a.Spec.Source}
	}

	for i, rawSource := range a.Spec.Sources {
		s := document.DecodeLenient[argoSource](rawSource)
		if s.Ref != "" && s.Path+s.Chart == "" { // the source only provides values files
			continue
		}

		d := deployer{
			targetCluster:     cluster,
			defaultNamespace:  destination.Namespace,
			fileFilter:        s.newFileFilter(),
			editKustomization: s.editKustomization,
			UnrenderedSource: UnrenderedSource{
				Namespace: destination.Namespace,
				Release:   cmp.Or(s.Helm.ReleaseName, a.Metadata.Name),
				Values:    rawSource,
			},
		}

		field := "spec.source"
		if !single {
			field = fmt.Sprintf("spec.sources[%d]", i)
		}

		dir := origin.resolveDir(s.Path, func(top string) bool { return s.isClonedAt(origin.tree, top) })
		isRemoteChart := s.Chart != "" || (strings.HasPrefix(s.RepoURL, "oci://") && path.Clean(s.Path) == ".")
		hasHelmOptions := bytes.Contains(rawSource, []byte(`"helm":`))
		switch {
		case isRemoteChart:
			d.chart = s.newRelease(value, field, "", origin)
			d.sourceField = field
		case dir != "" && (!helm.IsChart(dir) || (hasKustomization(origin.tree, dir) && !hasHelmOptions)):
			// The directory has plain manifests or a kustomization. If it is also a chart, it is rendered as a kustomization
			// unless the source has Helm options.
			d.dir = dir
		case dir != "" && s.Plugin == nil: // a local chart
			d.chart = s.newRelease(value, field, dir, origin)
			d.sourceField = field
		}
		deployers = append(deployers, d)
	}
	return deployers
}

// isClonedAt reports whether the directory top looks like a clone of the source's repository.
func (s argoSource) isClonedAt(tree document.Tree, top string) bool {
	if top == tree.Top && tree.Clone != "" {
		top = tree.Clone
	}

	name := strings.TrimSuffix(path.Base(s.RepoURL), ".git")
	config, _ := os.ReadFile(filepath.Join(top, ".git", "config")) // if it is missing, only the directory name counts
	remoteURL := regexp.MustCompile(`(?m)/` + regexp.QuoteMeta(name) + `(\.git)?/?$`)
	return filepath.Base(top) == name || remoteURL.Match(config)
}

// newFileFilter returns a filter that implements the source's recurse, include and exclude options.
func (s argoSource) newFileFilter() func(path string, isFolder bool) bool {
	include := compileGlob(cmp.Or(s.Directory.Include, "*"))
	exclude := compileGlob(s.Directory.Exclude)
	return func(path string, isFolder bool) bool {
		if isFolder {
			return s.Directory.Recurse
		}
		return include.MatchString(path) && !exclude.MatchString(path)
	}
}

// compileGlob converts an Argo CD glob, in which * also matches slashes, to a regular expression. An invalid glob
// matches no file.
func compileGlob(pattern string) *regexp.Regexp {
	globToRegexp := strings.NewReplacer(
		`\*\*/`, "(.*/)?", `\*`, ".*", `\?`, ".",
		`\{`, "(", `\}`, ")", ",", "|",
		`\[`, "[", `\]`, "]",
	)
	compiled, err := regexp.Compile("^(" + globToRegexp.Replace(regexp.QuoteMeta(pattern)) + ")$")
	if err != nil {
		return regexp.MustCompile("^$")
	}
	return compiled
}

func (s argoSource) editKustomization(k *kustomize.Kustomization) {
	overrides := s.Kustomize
	k.Namespace = cmp.Or(overrides.Namespace, k.Namespace)
	k.NamePrefix = cmp.Or(overrides.NamePrefix, k.NamePrefix)
	k.NameSuffix = cmp.Or(overrides.NameSuffix, k.NameSuffix)
	k.Patches = append(k.Patches, overrides.Patches...)
	k.Components = append(k.Components, overrides.Components...)
	k.CommonAnnotations = mergeMaps(k.CommonAnnotations, overrides.CommonAnnotations)
	if len(overrides.CommonLabels) > 0 {
		k.Labels = append(k.Labels, kustomize.Label{
			Pairs:            overrides.CommonLabels,
			IncludeSelectors: !overrides.LabelWithoutSelector,
			IncludeTemplates: overrides.LabelIncludeTemplates,
		})
	}
}

// argoSkipMarker makes Argo CD skip the file that contains it, in a directory without a kustomization.
const argoSkipMarker = "+argocd:skip-file-rendering"

// argoExcludes reports whether Argo CD would refuse to deploy an object. Since version 3, it excludes Endpoints and
// EndpointSlices by default. That default is assumed unless the files override resource.exclusions.
func (s *scanner) argoExcludes(d *document.Document) bool {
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

// readArgoExclusions returns every value of Argo CD's resource.exclusions setting in the files, including patches and
// chart values.
func (s *scanner) readArgoExclusions() (exclusions []string) {
	// Load the default values of the local charts into documentsByFile, so that the search below covers them.
	for _, chart := range s.charts {
		if file := filepath.Join(filepath.Dir(chart.files[0]), "values.yaml"); document.IsFile(file) {
			s.loadDocuments(file)
		}
	}

	for _, documents := range s.documentsByFile {
		for _, d := range documents {
			if !d.Mentions("resource.exclusions") {
				continue
			}

			var setting string
			document.WalkLeaves(d.Field(""), "", func(path, text string) {
				if strings.HasSuffix(path, ".resource.exclusions") {
					setting += text
				}
			})
			exclusions = append(exclusions, setting)
		}
	}
	return exclusions
}
