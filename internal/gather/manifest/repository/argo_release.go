package repository

import (
	"cmp"
	"path"
	"path/filepath"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
)

// argoHelm is the field helm of a source.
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

// newRelease returns the chart of a source, which is the field of an Application. folder is empty for a remote chart.
func (s argoSource) newRelease(application []byte, field, chartDir string, origin *location) *chartRelease {
	return &chartRelease{
		origin: origin,
		dir:    chartDir,
		configure: func(rel *helm.Release, d *deployment) {
			h := s.Helm
			rel.Chart = helm.Chart{Dir: chartDir, Repository: s.RepoURL, Name: s.Chart, Version: s.TargetRevision}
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
				switch file := resolveValuesFile(entry, chartDir, origin); {
				case file != "" && d.addValuesFile(rel, origin.boundaryDir(), file), entry == "values.yaml": // the chart's own
				case file == "" || document.IsFile(file) || (entry[0] == '$' && !isLocalValuesSource(application, entry, origin)):
					rel.AddMissingValuesFile(entry)
				case !h.IgnoreMissingValueFiles:
					rel.Failf("there is no file %s", d.displayName(file))
				}
			}

			for _, p := range h.FileParameters {
				rel.UnreadValues = append(rel.UnreadValues, "the file for "+p.Name)
			}

			// An ApplicationSet has the Application as its template.
			written, prefix := rel.Source, map[bool]string{true: "spec.template."}[rel.Source.Header().Kind != "Application"]
			filled := document.NewRendered(application, "", "", func(f string) document.Position {
				return written.Locate(prefix + f)
			})
			if field := field + ".helm.values"; filled.Field(field+"Object") != nil {
				rel.AddValuesField(filled, field+"Object")
			} else {
				rel.AddValuesField(filled, field)
			}

			if prefix != "" && placeholderPattern.Match(filled.Field(field)) {
				rel.UnreadValues = append(rel.UnreadValues, "some parameters of its generator")
			}
		},
	}
}

// resolveValuesFile returns the path of an entry of valueFiles, or "" if that is not known, or not in this repository.
func resolveValuesFile(entry, chartDir string, origin *location) string {
	_, relPath, _ := strings.Cut(entry, "/")
	switch {
	case entry == "" || strings.Contains(entry, "://") || strings.Contains(entry, "$ARGOCD_") ||
		strings.ContainsAny(entry, "{*?["):
	case strings.HasPrefix(entry, "$") || (chartDir != "" && path.IsAbs(entry)): // another source, or the top of the own one
		if folder := origin.resolveDir(path.Dir(relPath), alwaysLocal); folder != "" {
			return filepath.Join(folder, path.Base(relPath))
		}
	case chartDir != "":
		return filepath.Join(chartDir, entry)
	}
	return ""
}

// isLocalValuesSource reports whether the source that an entry of valueFiles begins with is this repository.
func isLocalValuesSource(application []byte, entry string, origin *location) bool {
	for _, written := range document.DecodeLenient[argoApplication](application).Spec.Sources {
		if s := document.DecodeLenient[argoSource](written); strings.HasPrefix(entry, "$"+s.Ref+"/") {
			return s.isClonedAt(origin.boundaryDir())
		}
	}
	return false
}
