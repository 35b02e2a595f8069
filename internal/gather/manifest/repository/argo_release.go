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
	FileParameters          []named        `json:"fileParameters"`
	KubeVersion             string         `json:"kubeVersion"`
	APIVersions             []string       `json:"apiVersions"`
}

// release returns the chart of a source, which is the field of an Application. folder is empty for a remote chart.
func (s argoSource) release(application []byte, field, folder string, at *place) *release {
	return &release{
		at:     at,
		folder: folder,
		complete: func(rel *helm.Release, all *deployment) {
			h := s.Helm
			rel.Chart = helm.Chart{Dir: folder, Repository: s.RepoURL, Name: s.Chart, Version: s.TargetRevision}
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
				switch file := valuesFile(entry, folder, at); {
				case file != "" && all.addValues(rel, at.bound(), file), entry == "values.yaml": // the chart's own
				case file == "" || document.IsFile(file) || (entry[0] == '$' && !isOwnSource(application, entry, at)):
					rel.AddMissingValuesFile(entry)
				case !h.IgnoreMissingValueFiles:
					rel.Failf("there is no file %s", all.name(file))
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

			if prefix != "" && placeholder.Match(filled.Field(field)) {
				rel.UnreadValues = append(rel.UnreadValues, "some parameters of its generator")
			}
		},
	}
}

// valuesFile returns the path of an entry of valueFiles, or "" if that is not known, or not in this repository.
func valuesFile(entry, chart string, at *place) string {
	_, below, _ := strings.Cut(entry, "/")
	switch {
	case entry == "" || strings.Contains(entry, "://") || strings.Contains(entry, "$ARGOCD_") ||
		strings.ContainsAny(entry, "{*?["):
	case strings.HasPrefix(entry, "$") || (chart != "" && path.IsAbs(entry)): // another source, or the top of the own one
		if folder := at.find(path.Dir(below), isOwn); folder != "" {
			return filepath.Join(folder, path.Base(below))
		}
	case chart != "":
		return filepath.Join(chart, entry)
	}
	return ""
}

// isOwnSource reports whether the source that an entry of valueFiles begins with is this repository.
func isOwnSource(application []byte, entry string, at *place) bool {
	for _, written := range document.DecodeLenient[argoApplication](application).Spec.Sources {
		if s := document.DecodeLenient[argoSource](written); strings.HasPrefix(entry, "$"+s.Ref+"/") {
			return s.isAt(at.bound())
		}
	}
	return false
}
