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

// fluxChart is the spec of a HelmChart of Flux, and of its template in a HelmRelease.
type fluxChart struct {
	Chart       string    `json:"chart"`
	Version     string    `json:"version"`
	SourceRef   objectRef `json:"sourceRef"`
	ValuesFiles []string  `json:"valuesFiles"`
}

type fluxRelease struct {
	Chart      withSpec[fluxChart] `json:"chart"`
	ChartRef   objectRef           `json:"chartRef"`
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

// helmReleaseDeployer also reads the HelmChart of k3s.
func helmReleaseDeployer(d *document.Document, origin *location) deployer {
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
		cluster: common.targetCluster(),
		chart:   chart,
		UnrenderedSource: UnrenderedSource{
			Namespace: cmp.Or(common.TargetNamespace,
				d.Namespace()),
			Release: cmp.Or(common.ReleaseName, d.Header().Metadata.Name),
			Values:  value,
		},
	}
}

// shortenReleaseName is how Flux fits a name into Helm's limit.
func shortenReleaseName(name string) string {
	if len(name) <= 53 {
		return name
	}
	return fmt.Sprintf("%.40s-%.6x", name, sha256.Sum256([]byte(name)))
}

func (s fluxRelease) findChart(rel *helm.Release, d *deployment, origin *location) error {
	chart, ref, namespace := s.Chart.Spec, cmp.Or(s.ChartRef, s.Chart.Spec.SourceRef), rel.Source.Namespace()
	source := d.findFluxSource(ref, namespace)
	if source != nil && ref.Kind == "HelmChart" {
		chart = decodeSpec[fluxChart](source)
		ref = chart.SourceRef
		source = d.findFluxSource(ref, source.Namespace())
	}

	switch {
	case ref.Kind == "GitRepository":
		dir := origin.resolveDir(chart.Chart, func(string) bool { return ref.Name == "flux-system" })
		if missing := dir == "" || !helm.IsChart(dir); missing && ref.Name == "flux-system" &&
			document.GitRoot(origin.file) != "" {
			rel.Failf("this repository has no chart at %s", chart.Chart)
			return rel.Err
		} else if missing {
			return errors.New("it is in another git repository")
		}
		rel.Chart.Dir = dir
		for _, file := range chart.ValuesFiles {
			if !d.addValuesFile(rel, origin.boundaryDir(), filepath.Join(origin.resolveDir(path.Dir(file), alwaysLocal), path.Base(file))) {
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
			rel.Chart.Version = rel.Chart.Version[strings.Index(rel.Chart.Version, "@")+1:] // a tag may pin a digest
		}
		rel.UnreadValues = slices.DeleteFunc(chart.ValuesFiles, func(file string) bool { return file == "values.yaml" })
	}
	return nil
}

func alwaysLocal(string) bool { return true }

// findFluxSource finds a source of Flux in the deployment, or else in any file, since the root with the sources may be missing.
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

// addValues reads no Secret. A single value from one gets a stand-in, so that a chart that demands it can be rendered.
func (s fluxRelease) addValues(rel *helm.Release, d *deployment) {
	for _, from := range s.ValuesFrom {
		source := d.deployedObjects.find(from.objectRef, rel.Source.Namespace())
		field := "data." + cmp.Or(from.ValuesKey, "values.yaml")
		known := from.Kind == "ConfigMap" && source != nil && source.Field("sops") == nil && source.Field(field) != nil
		switch {
		case from.Kind == "ConfigMap" && source != nil && source.Field("data") != nil && source.Field(field) == nil:
			rel.Failf("ConfigMap %s has no %s", from.Name, field)
		case from.TargetPath != "" && known:
			value := document.DecodeLenient[string](source.Field(field))
			bare := strings.Trim(value, `"'`)
			rel.Settings = append(rel.Settings, helm.Setting{Name: from.TargetPath, Value: bare, ForceString: bare != value})
		case from.TargetPath != "":
			rel.Settings = append(rel.Settings, helm.Setting{
				Name:  from.TargetPath,
				Value: "${VALUE_OF_" + strings.ToUpper(strings.ReplaceAll(normalizeName(from.ValuesKey), "-", "_")) + "}",
			})
		case known:
			d.addConfigMapValues(rel, source, field)
		default:
			rel.UnreadValues = append(rel.UnreadValues, from.Kind+" "+from.Name)
		}
	}
	rel.AddValuesField(rel.Source, "spec.values")
}

// addConfigMapValues takes the positions of a generated ConfigMap from the file that its kustomization names for the key.
func (d *deployment) addConfigMapValues(rel *helm.Release, source *document.Document, field string) {
	origin, _ := source.Origin()
	if file := kustomize.GeneratorFile(origin, source.Header().Metadata.Name,
		strings.TrimPrefix(field, "data.")); file != "" {
		rel.AddValuesText(d.displayName(file), []byte(document.DecodeLenient[string](source.Field(field))))
	} else {
		rel.AddValuesField(source, field)
	}
}

type k3sChart struct {
	Chart         string                     `json:"chart"`
	Repo          string                     `json:"repo"`
	Version       string                     `json:"version"`
	Set           map[string]json.RawMessage `json:"set"`
	ValuesSecrets []objectRef                `json:"valuesSecrets"`
}

func (s k3sChart) configureRelease(rel *helm.Release) {
	rel.Chart = (helm.Chart{Repository: s.Repo, Name: s.Chart, Version: s.Version})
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

// unquoteJSON returns a string without its quotes, and any other value as it is written.
func unquoteJSON(value json.RawMessage) string {
	if value[0] == '"' {
		return document.DecodeLenient[string](value)
	}
	return string(value)
}
