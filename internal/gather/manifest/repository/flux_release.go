package repository

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
)

// fluxChart is the spec of a Flux HelmChart, and of the chart template in a HelmRelease.
type fluxChart struct {
	Chart       string    `json:"chart"`
	Version     string    `json:"version"`
	SourceRef   objectRef `json:"sourceRef"`
	ValuesFiles []string  `json:"valuesFiles"`
}

type fluxRelease struct {
	Chart      objectWithSpec[fluxChart] `json:"chart"`
	ChartRef   objectRef                 `json:"chartRef"`
	ValuesFrom []struct {
		objectRef
		ValuesKey  string `json:"valuesKey"`
		TargetPath string `json:"targetPath"`
	} `json:"valuesFrom"`
	PostRenderers []struct {
		Kustomize fluxSpec `json:"kustomize"`
	} `json:"postRenderers"`
}

// fluxSource is the spec of a HelmRepository or an OCIRepository.
type fluxSource struct {
	URL      string            `json:"url"`
	Insecure bool              `json:"insecure"`
	Ref      map[string]string `json:"ref"`
}

func decodeSpec[T fluxSpec | fluxRelease | fluxChart | fluxSource | k3sChart](d *document.Document) T {
	return document.DecodeLenient[T](d.Field("spec"))
}

// helmReleaseDeployer returns the deployer for a Flux HelmRelease or a k3s HelmChart.
func helmReleaseDeployer(d *document.Document, origin *deployerFile) deployer {
	value, _ := d.JSON()
	common := decodeSpec[fluxSpec](d)
	spec := decodeSpec[fluxRelease](d)
	chart := &chartRelease{
		origin: origin,
		configure: func(rel *helm.Release, deploy *deployment) {
			if d.Header().Kind == "HelmChart" {
				decodeSpec[k3sChart](d).configureRelease(rel)
				return
			}
			if common.ReleaseName == "" && common.TargetNamespace != "" {
				rel.Name = shortenReleaseName(common.TargetNamespace + "-" + rel.Name)
			}
			rel.Err = spec.findChart(rel, deploy, origin)
			spec.addValues(rel, deploy)
		},
	}

	for _, p := range spec.PostRenderers {
		chart.patches = append(chart.patches, p.Kustomize.kustomizePatches())
	}

	return deployer{
		targetCluster: common.targetCluster(),
		chart:         chart,
		UnrenderedSource: UnrenderedSource{
			Namespace: cmp.Or(common.TargetNamespace, d.Namespace()),
			Release:   cmp.Or(common.ReleaseName, d.Header().Metadata.Name),
			Values:    value,
		},
	}
}

// shortenReleaseName fits a release name into Helm's limit of 53 characters, the same way that Flux does.
func shortenReleaseName(name string) string {
	if len(name) <= 53 {
		return name
	}
	return fmt.Sprintf("%.40s-%.6x", name, sha256.Sum256([]byte(name)))
}

func (s fluxRelease) findChart(rel *helm.Release, d *deployment, origin *deployerFile) error {
	chart := s.Chart.Spec
	ref := cmp.Or(s.ChartRef, chart.SourceRef)
	source := d.findFluxSource(ref, rel.Source.Namespace())
	// A chartRef may point to a HelmChart, which in turn names the chart and its source.
	if source != nil && ref.Kind == "HelmChart" {
		chart = decodeSpec[fluxChart](source)
		ref = chart.SourceRef
		source = d.findFluxSource(ref, source.Namespace())
	}

	switch {
	case ref.Kind == "GitRepository":
		// The chart is a directory in a git repository. `flux bootstrap` names its own repository "flux-system".
		isThisRepository := ref.Name == "flux-system"
		dir := origin.resolveDir(chart.Chart, func(string) bool { return isThisRepository })
		if dir == "" || !helm.IsChart(dir) {
			if isThisRepository && origin.tree.Root(origin.file) != "" {
				rel.Failf("this repository has no chart at %s", chart.Chart)
				return rel.Err
			}
			return errors.New("it is in another git repository")
		}

		rel.Chart.Dir = dir
		for _, file := range chart.ValuesFiles {
			localFile := filepath.Join(origin.resolveDir(path.Dir(file), assumeLocalSource), path.Base(file))
			if !d.addValuesFile(rel, origin.allowedDir(), localFile) {
				rel.AddMissingValuesFile(file)
			}
		}
	case source == nil:
		return fmt.Errorf("its source, %s %s, is not in the files", ref.Kind, ref.Name)
	default:
		spec := decodeSpec[fluxSource](source)
		rel.Chart = helm.Chart{Repository: spec.URL, Name: chart.Chart, Version: chart.Version, PlainHTTP: spec.Insecure}
		if ref.Kind == "OCIRepository" {
			rel.Chart.Version = cmp.Or(spec.Ref["digest"], spec.Ref["semver"], spec.Ref["tag"], "latest")
			rel.Chart.Version = rel.Chart.Version[strings.Index(rel.Chart.Version, "@")+1:] // keep only the digest of TAG@DIGEST
		}
		// The values files of a remote chart are not read, except values.yaml, which Helm reads itself.
		rel.UnreadValues = slices.DeleteFunc(chart.ValuesFiles, func(file string) bool { return file == "values.yaml" })
	}
	return nil
}

// assumeLocalSource tells resolveDir to accept the path "." without further checks.
func assumeLocalSource(string) bool { return true }

// findFluxSource returns the Flux source that ref points to, such as a HelmRepository, or nil. It prefers deployed
// objects, but also searches all other files, because the input may lack the Kustomization that deploys the sources.
func (d *deployment) findFluxSource(ref objectRef, namespace string) *document.Document {
	if d.fluxSources == nil {
		d.fluxSources = objectIndex{}
		for _, file := range slices.Sorted(maps.Keys(d.documentsByFile)) {
			for _, doc := range d.documentsByFile[file] {
				if doc.Mentions(fluxSourceGroup) {
					d.fluxSources.add(doc)
				}
			}
		}
	}
	return cmp.Or(d.deployedObjects.find(ref, namespace), d.fluxSources.find(ref, namespace))
}

// addValues adds the HelmRelease's valuesFrom and values to rel. It never reads Secrets. A targetPath value from a
// Secret becomes a placeholder such as ${VALUE_OF_PASSWORD}, so that a chart that requires the value still renders.
func (s fluxRelease) addValues(rel *helm.Release, d *deployment) {
	for _, from := range s.ValuesFrom {
		source := d.deployedObjects.find(from.objectRef, rel.Source.Namespace())
		field := "data." + cmp.Or(from.ValuesKey, "values.yaml")
		isConfigMap := from.Kind == "ConfigMap" && source != nil
		isReadable := isConfigMap && source.Field("sops") == nil && source.Field(field) != nil
		switch {
		case isConfigMap && source.Field("data") != nil && source.Field(field) == nil:
			rel.Failf("ConfigMap %s has no %s", from.Name, field)
		case from.TargetPath != "" && isReadable:
			// targetPath sets a single value. Quotes around that value force it to be a string.
			value := document.DecodeLenient[string](source.Field(field))
			bare := strings.Trim(value, `"'`)
			rel.Settings = append(rel.Settings, helm.Setting{Name: from.TargetPath, Value: bare, ForceString: bare != value})
		case from.TargetPath != "":
			rel.Settings = append(rel.Settings, helm.Setting{
				Name:  from.TargetPath,
				Value: "${VALUE_OF_" + strings.ToUpper(strings.ReplaceAll(normalizeName(from.ValuesKey), "-", "_")) + "}",
			})
		case isReadable:
			d.addConfigMapValues(rel, source, field)
		default:
			rel.UnreadValues = append(rel.UnreadValues, from.Kind+" "+from.Name)
		}
	}
	rel.AddValuesField(rel.Source, "spec.values")
}

// addConfigMapValues adds the values stored in a ConfigMap key. If kustomize generated that key from a file, positions
// point to that file.
func (d *deployment) addConfigMapValues(rel *helm.Release, source *document.Document, field string) {
	origin, _ := source.Origin()
	file := kustomize.GeneratorFile(origin, source.Header().Metadata.Name, strings.TrimPrefix(field, "data."))
	if file != "" {
		rel.AddValuesText(d.displayName(file), []byte(document.DecodeLenient[string](source.Field(field))))
	} else {
		rel.AddValuesField(source, field)
	}
}

// k3sChart is the spec of a k3s HelmChart.
type k3sChart struct {
	Chart         string                     `json:"chart"`
	Repo          string                     `json:"repo"`
	Version       string                     `json:"version"`
	Set           map[string]json.RawMessage `json:"set"`
	ValuesSecrets []objectRef                `json:"valuesSecrets"`
}

func (s k3sChart) configureRelease(rel *helm.Release) {
	rel.Chart = helm.Chart{Repository: s.Repo, Name: s.Chart, Version: s.Version}
	if s.Repo == "" {
		rel.Chart.Repository = s.Chart
		rel.Chart.Name = ""
	}

	rel.AddValuesField(rel.Source, "spec.valuesContent")
	rel.AddValuesField(rel.Source, "spec.values")
	for _, name := range slices.Sorted(maps.Keys(s.Set)) {
		rel.Settings = append(rel.Settings, helm.Setting{Name: name, Value: unquoteJSON(s.Set[name])})
	}
	for _, secret := range s.ValuesSecrets {
		rel.UnreadValues = append(rel.UnreadValues, "Secret "+secret.Name)
	}
}

// unquoteJSON returns the content of a JSON string. Any other JSON value is returned verbatim.
func unquoteJSON(value json.RawMessage) string {
	if value[0] == '"' {
		return document.DecodeLenient[string](value)
	}
	return string(value)
}
