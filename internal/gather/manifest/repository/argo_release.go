package repository

import (
	"cmp"
	"path"
	"path/filepath"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
)

type argoHelm struct {
	ReleaseName             string         `json:"releaseName"`
	Namespace               string         `json:"namespace"`
	ValueFiles              []string       `json:"valueFiles"`
	IgnoreMissingValueFiles bool           `json:"ignoreMissingValueFiles"`
	Parameters              []helm.Setting `json:"parameters"`
	FileParameters          []objectRef    `json:"fileParameters"`
	KubeVersion             string         `json:"kubeVersion"`
	APIVersions             []string       `json:"apiVersions"`
}

// newRelease returns the Helm release for a source. field is the path of the source within the Application, and
// chartDir is empty for a remote chart.
func (s argoSource) newRelease(application []byte, field, chartDir string, origin *deployerFile) *chartRelease {
	return &chartRelease{
		origin: origin,
		dir:    chartDir,
		configure: func(rel *helm.Release, d *deployment) {
			h := s.Helm
			rel.Chart = helm.Chart{Dir: chartDir, Repository: s.RepoURL, Name: s.Chart, Version: s.TargetRevision}
			// Argo CD writes an OCI registry without a scheme. An oci:// URL may already end with the chart's name.
			if !strings.Contains(s.RepoURL, "://") {
				rel.Chart.Repository = "oci://" + s.RepoURL
			} else if strings.HasPrefix(s.RepoURL, "oci://") && path.Base(s.RepoURL) == s.Chart {
				rel.Chart.Name = ""
			}

			rel.Settings = h.Parameters
			rel.KubeVersion = h.KubeVersion
			rel.APIVersions = h.APIVersions
			rel.Namespace = cmp.Or(h.Namespace, rel.Namespace)
			for _, entry := range h.ValueFiles {
				file := resolveValuesFile(entry, chartDir, origin)
				if file != "" && d.addValuesFile(rel, origin.allowedDir(), file) {
					continue
				}

				// The file was not read. If it may exist, only record that its values are unknown. Otherwise the release fails,
				// unless ignoreMissingValueFiles is set.
				switch {
				case entry == "values.yaml": // Helm reads the chart's default values itself
				case file == "" || document.IsFile(file) || (entry[0] == '$' && !isLocalValuesSource(application, entry, origin)):
					rel.AddMissingValuesFile(entry)
				case !h.IgnoreMissingValueFiles:
					rel.Failf("there is no file %s", d.displayName(file))
				}
			}

			for _, p := range h.FileParameters {
				rel.UnreadValues = append(rel.UnreadValues, "the file for "+p.Name)
			}

			// Read the inline values from application, in which an ApplicationSet's parameters are already filled in. Positions
			// must point to the original manifest, where an ApplicationSet has these fields under spec.template.
			source := rel.Source
			prefix := ""
			if source.Header().Kind != "Application" {
				prefix = "spec.template."
			}
			expanded := document.NewRendered(application, "", "", func(f string) document.Position {
				return source.Locate(prefix + f)
			})

			valuesField := field + ".helm.values"
			if expanded.Field(valuesField+"Object") != nil {
				valuesField += "Object"
			}
			rel.AddValuesField(expanded, valuesField)

			if prefix != "" && placeholderPattern.Match(expanded.Field(field)) {
				rel.UnreadValues = append(rel.UnreadValues, "some parameters of its generator")
			}
		},
	}
}

// resolveValuesFile returns the local path for an entry of valueFiles. It returns "" if the entry is a URL, contains
// variables or wildcards, or is not in this repository.
func resolveValuesFile(entry, chartDir string, origin *deployerFile) string {
	_, relPath, _ := strings.Cut(entry, "/")
	isDynamic := strings.Contains(entry, "$ARGOCD_") || strings.ContainsAny(entry, "{*?[")
	if entry == "" || strings.Contains(entry, "://") || isDynamic {
		return ""
	}

	switch {
	case strings.HasPrefix(entry, "$") || (chartDir != "" && path.IsAbs(entry)): // relative to a repository root
		if folder := origin.resolveDir(path.Dir(relPath), assumeLocalSource); folder != "" {
			return filepath.Join(folder, path.Base(relPath))
		}
	case chartDir != "":
		return filepath.Join(chartDir, entry)
	}
	return ""
}

// isLocalValuesSource reports whether a valueFiles entry of the form "$ref/path" refers to this repository.
func isLocalValuesSource(application []byte, entry string, origin *deployerFile) bool {
	for _, written := range document.DecodeLenient[argoApplication](application).Spec.Sources {
		if s := document.DecodeLenient[argoSource](written); strings.HasPrefix(entry, "$"+s.Ref+"/") {
			return s.isClonedAt(origin.tree, origin.allowedDir())
		}
	}
	return false
}
