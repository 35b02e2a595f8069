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
	Chart       string   `json:"chart"`
	Version     string   `json:"version"`
	SourceRef   named    `json:"sourceRef"`
	ValuesFiles []string `json:"valuesFiles"`
}

type fluxRelease struct {
	Chart      withSpec[fluxChart] `json:"chart"`
	ChartRef   named               `json:"chartRef"`
	ValuesFrom []struct {
		named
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

func specOf[T fluxSpec | fluxRelease | fluxChart | fluxSource | k3sChart](d *document.Document) T {
	return document.DecodeLenient[T](d.Field("spec"))
}

// helmRelease also reads the HelmChart of k3s.
func helmRelease(d *document.Document, at *place) deployer {
	value, _ := d.JSON()
	common := specOf[fluxSpec](d)
	spec := specOf[fluxRelease](d)
	chart := &release{
		at: at,
		complete: func(rel *helm.Release, all *deployment) {
			if d.Header().Kind == "HelmChart" {
				specOf[k3sChart](d).complete(rel)
				return
			}
			if common.ReleaseName == "" && common.TargetNamespace != "" {
				rel.Name = shortened(common.TargetNamespace + "-" + rel.Name)
			}
			rel.Err = spec.findChart(rel, all, at)
			spec.addValues(rel, all)
		},
	}

	for _, p := range spec.PostRenderers {
		chart.patches = append(chart.patches, p.Kustomize.patches())
	}

	return deployer{
		cluster: common.cluster(),
		chart:   chart,
		UnrenderedSource: UnrenderedSource{
			Namespace: cmp.Or(common.TargetNamespace,
				d.Namespace()),
			Release: cmp.Or(common.ReleaseName, d.Header().Metadata.Name),
			Values:  value,
		},
	}
}

// shortened is how Flux fits a name into Helm's limit.
func shortened(name string) string {
	if len(name) <= 53 {
		return name
	}
	return fmt.Sprintf("%.40s-%.6x", name, sha256.Sum256([]byte(name)))
}

func (s fluxRelease) findChart(rel *helm.Release, all *deployment, at *place) error {
	chart, ref, namespace := s.Chart.Spec, cmp.Or(s.ChartRef, s.Chart.Spec.SourceRef), rel.Source.Namespace()
	source := all.source(ref, namespace)
	if source != nil && ref.Kind == "HelmChart" {
		chart = specOf[fluxChart](source)
		ref = chart.SourceRef
		source = all.source(ref, source.Namespace())
	}

	switch {
	case ref.Kind == "GitRepository":
		folder := at.find(chart.Chart, func(string) bool { return ref.Name == "flux-system" })
		if missing := folder == "" || !helm.IsChart(folder); missing && ref.Name == "flux-system" &&
			document.GitRoot(at.file) != "" {
			rel.Failf("this repository has no chart at %s", chart.Chart)
			return rel.Err
		} else if missing {
			return errors.New("it is in another git repository")
		}
		rel.Chart.Dir = folder
		for _, file := range chart.ValuesFiles {
			if !all.addValues(rel, at.bound(), filepath.Join(at.find(path.Dir(file), isOwn), path.Base(file))) {
				rel.AddMissingValuesFile(file)
			}
		}
	case source == nil:
		return fmt.Errorf("its source, %s %s, is not in the files", ref.Kind, ref.Name)
	default:
		spec := specOf[fluxSource](source)
		rel.Chart = helm.Chart{Repository: spec.URL, Name: chart.Chart, Version: chart.Version, PlainHTTP: spec.Insecure}
		if ref.Kind == "OCIRepository" {
			rel.Chart.Version = cmp.Or(spec.Ref["digest"], spec.Ref["semver"], spec.Ref["tag"], "latest")
			rel.Chart.Version = rel.Chart.Version[strings.Index(rel.Chart.Version, "@")+1:] // a tag may pin a digest
		}
		rel.UnreadValues = slices.DeleteFunc(chart.ValuesFiles, func(file string) bool { return file == "values.yaml" })
	}
	return nil
}

func isOwn(string) bool { return true }

// source finds a source of Flux in the deployment, or else in any file, since the root with the sources may be missing.
func (d *deployment) source(ref named, namespace string) *document.Document {
	if d.sources == nil {
		d.sources = settings{}
		for _, file := range slices.Sorted(maps.Keys(d.read)) {
			for _, one := range d.read[file] {
				if one.Mentions(sourceGroup) {
					d.sources.note(one)
				}
			}
		}
	}
	return cmp.Or(d.deployedObjects.find(ref, namespace), d.sources.find(ref, namespace))
}

// addValues reads no Secret. A single value from one gets a stand-in, so that a chart that demands it can be rendered.
func (s fluxRelease) addValues(rel *helm.Release, all *deployment) {
	for _, from := range s.ValuesFrom {
		source := all.deployedObjects.find(from.named, rel.Source.Namespace())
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
				Value: "${VALUE_OF_" + strings.ToUpper(strings.ReplaceAll(normalize(from.ValuesKey), "-", "_")) + "}",
			})
		case known:
			all.addConfigMap(rel, source, field)
		default:
			rel.UnreadValues = append(rel.UnreadValues, from.Kind+" "+from.Name)
		}
	}
	rel.AddValuesField(rel.Source, "spec.values")
}

// addConfigMap takes the positions of a generated ConfigMap from the file that its kustomization names for the key.
func (d *deployment) addConfigMap(rel *helm.Release, source *document.Document, field string) {
	origin, _ := source.Origin()
	if file := kustomize.GeneratorFile(origin, source.Header().Metadata.Name,
		strings.TrimPrefix(field, "data.")); file != "" {
		rel.AddValuesText(d.name(file), []byte(document.DecodeLenient[string](source.Field(field))))
	} else {
		rel.AddValuesField(source, field)
	}
}

type k3sChart struct {
	Chart         string                     `json:"chart"`
	Repo          string                     `json:"repo"`
	Version       string                     `json:"version"`
	Set           map[string]json.RawMessage `json:"set"`
	ValuesSecrets []named                    `json:"valuesSecrets"`
}

func (s k3sChart) complete(rel *helm.Release) {
	rel.Chart = (helm.Chart{Repository: s.Repo, Name: s.Chart, Version: s.Version})
	if s.Repo == "" {
		rel.Chart.Repository = s.Chart
		rel.Chart.Name = ""
	}
	rel.AddValuesField(rel.Source, "spec.valuesContent")
	rel.AddValuesField(rel.Source, "spec.values")
	for _, name := range slices.Sorted(maps.Keys(s.Set)) {
		rel.Settings = append(rel.Settings, helm.Setting{Name: name, Value: textOf(s.Set[name])})
	}
	for _, secret := range s.ValuesSecrets {
		rel.UnreadValues = append(rel.UnreadValues, "Secret "+secret.Name)
	}
}

// textOf returns a string without its quotes, and any other value as it is written.
func textOf(value json.RawMessage) string {
	if value[0] == '"' {
		return document.DecodeLenient[string](value)
	}
	return string(value)
}
