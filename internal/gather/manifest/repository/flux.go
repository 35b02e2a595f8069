package repository

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/kustomize"
)

type objectWithSpec[T any] struct {
	Spec T `json:"spec"`
}

type objectRef struct {
	Kind      string `json:"kind"`
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
}

// fluxSpec combines the spec fields that minato reads from a Flux Kustomization and from a HelmRelease.
type fluxSpec struct {
	TargetNamespace string `json:"targetNamespace"`
	ReleaseName     string `json:"releaseName"`
	KubeConfig      struct {
		SecretRef    objectRef `json:"secretRef"`
		ConfigMapRef objectRef `json:"configMapRef"`
	} `json:"kubeConfig"`

	SourceRef               objectRef         `json:"sourceRef"`
	Path                    string            `json:"path"`
	NamePrefix              string            `json:"namePrefix"`
	NameSuffix              string            `json:"nameSuffix"`
	Patches                 []kustomize.Patch `json:"patches"`
	PatchesStrategicMerge   []json.RawMessage `json:"patchesStrategicMerge"`
	Components              []string          `json:"components"`
	IgnoreMissingComponents bool              `json:"ignoreMissingComponents"`
	CommonMetadata          struct {
		Labels      map[string]string `json:"labels"`
		Annotations map[string]string `json:"annotations"`
	} `json:"commonMetadata"`
	PostBuild *postBuild `json:"postBuild"`
}

// targetCluster identifies a remote cluster by the name of its kubeconfig. It returns "" for the local cluster.
func (s fluxSpec) targetCluster() string {
	return cmp.Or(s.KubeConfig.SecretRef.Name, s.KubeConfig.ConfigMapRef.Name)
}

func (s fluxSpec) kustomizePatches() (patches []kustomize.Patch) {
	for _, p := range s.Patches {
		// Flux supports only inline patches
		patches = append(patches, kustomize.Patch{Patch: p.Patch, Target: p.Target, Options: p.Options})
	}
	for _, patch := range s.PatchesStrategicMerge {
		patches = append(patches, kustomize.Patch{Patch: string(patch)})
	}
	return patches
}

func fluxKustomizationDeployer(d *document.Document, origin *deployerFile) deployer {
	spec := decodeSpec[fluxSpec](d)
	if spec.SourceRef.Kind == "ExternalArtifact" {
		spec.Path = origin.resolveArtifactPath(spec.SourceRef.Name, spec.Path)
	}

	// "flux-system" is the source that `flux bootstrap` creates for the repository itself.
	dir := origin.resolveDir(spec.Path, func(string) bool { return spec.SourceRef.Name == "flux-system" })
	if spec.PostBuild != nil {
		spec.PostBuild.namespace = d.Namespace()
	}

	return deployer{
		dir:              dir,
		targetCluster:    spec.targetCluster(),
		postBuild:        spec.PostBuild,
		UnrenderedSource: UnrenderedSource{Namespace: spec.TargetNamespace, Release: d.Header().Metadata.Name},
		editKustomization: func(k *kustomize.Kustomization) {
			k.Namespace = cmp.Or(spec.TargetNamespace, k.Namespace)
			k.NamePrefix = cmp.Or(spec.NamePrefix, k.NamePrefix)
			k.NameSuffix = cmp.Or(spec.NameSuffix, k.NameSuffix)
			k.Patches = append(k.Patches, spec.kustomizePatches()...)
			for _, component := range spec.Components {
				if !spec.IgnoreMissingComponents || document.IsDir(filepath.Join(dir, component)) {
					k.Components = append(k.Components, component)
				}
			}
			if common := spec.CommonMetadata; len(common.Labels)+len(common.Annotations) > 0 {
				k.Labels = append(k.Labels, kustomize.Label{Pairs: common.Labels})
				k.CommonAnnotations = mergeMaps(k.CommonAnnotations, common.Annotations)
			}
		},
	}
}

type artifactGenerator struct {
	Artifacts []struct {
		Name string `json:"name"`
		Copy []struct {
			From string `json:"from"`
			To   string `json:"to"`
		} `json:"copy"`
	} `json:"artifacts"`
}

// resolveArtifactPath maps a path within an ExternalArtifact back to the repository path that it is copied from. It
// looks for the ArtifactGenerator in the deployer's directory, and returns artifactPath unchanged if there is none.
func (p *deployerFile) resolveArtifactPath(artifact, artifactPath string) string {
	if p == nil {
		return artifactPath
	}

	files, _ := os.ReadDir(filepath.Dir(p.file)) // on error, there is no generator to find
	for _, f := range files {
		file := filepath.Join(filepath.Dir(p.file), f.Name())
		if !HasManifestName(file) || !document.IsFile(file) {
			continue
		}

		for _, d := range p.loadDocuments(file) {
			value, _ := d.JSON()
			for _, a := range document.DecodeLenient[objectWithSpec[artifactGenerator]](value).Spec.Artifacts {
				// A rule copies "@alias/dir/**" to "@artifact/dir". Find the rule whose target contains artifactPath.
				for _, c := range a.Copy {
					_, from, _ := strings.Cut(c.From, "/") // strip the source alias
					from, copiesTree := strings.CutSuffix(from, "/**")
					below, err := filepath.Rel(filepath.Clean("./"+strings.TrimPrefix(c.To, "@artifact")), artifactPath)
					if a.Name == artifact && copiesTree && err == nil && filepath.IsLocal(below) {
						return filepath.Join(from, below)
					}
				}
			}
		}
	}
	return artifactPath
}

// mergeMaps returns a new map with the entries of all sources. Later sources take precedence.
func mergeMaps[M ~map[string]V, V any](sources ...M) M {
	result := M{}
	for _, m := range sources {
		maps.Copy(result, m)
	}
	return result
}
