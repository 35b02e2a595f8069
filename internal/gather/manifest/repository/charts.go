package repository

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
)

// chartRelease describes the Helm chart that a deployer installs.
type chartRelease struct {
	origin *deployerFile
	dir    string // set if the Application points directly to a local chart directory
	// configure sets the release's chart and values. It is called just before rendering, because they may come from a
	// ConfigMap or Flux source that is read after the release.
	configure func(*helm.Release, *deployment)
	// patches holds one list of patches per post-renderer. They are applied to Helm's output in order.
	patches [][]kustomize.Patch
}

// renderCharts renders the pending releases concurrently, and adds their objects to the roots. depth is the nesting
// level: 1 for releases that do not come from another chart.
func (d *deployment) renderCharts(depth int) {
	const maxDepth = 5
	waiting := d.pendingReleases
	d.pendingReleases = nil

	var waits []func() helm.Result
	for _, dep := range waiting {
		rel := helm.Release{
			Title:     dep.Name,
			Source:    dep.doc,
			Name:      dep.Release,
			Namespace: cmp.Or(dep.Namespace, d.namespace),
		}

		dep.chart.configure(&rel, d)
		if rel.Chart.Dir != "" {
			rel.SetChartDir(dep.chart.origin.allowedDir(), rel.Chart.Dir, d.displayName)
			// Mark a local chart as deployed, so that it does not also become a root of its own.
			if file := filepath.Join(rel.Chart.Dir, helm.ChartFile); file != d.entry.files[0] {
				d.markDeployed(file, dep)
			}
		}

		if depth > maxDepth {
			rel.Err = fmt.Errorf("more than %d charts create one another", maxDepth)
		}
		waits = append(waits, d.helm.StartRender(rel))
	}

	for i, dep := range waiting {
		result := waits[i]()
		root := d.ensureRoot(dep.targetCluster)
		for _, patches := range dep.chart.patches {
			d.postRender(&result, dep, patches)
		}

		root.Problems = append(root.Problems, result.Problems...)
		if !result.Complete {
			root.Unrendered = append(root.Unrendered, dep.UnrenderedSource)
		}

		for i, doc := range result.Documents {
			result.Documents[i] = doc.WithNamespace(dep.Namespace)
		}
		d.addDocuments(result.Documents, dep.chart.origin.file, dep)
	}
}

func (d *deployment) postRender(result *helm.Result, dep deployer, patches []kustomize.Patch) {
	if len(patches) == 0 || len(result.Documents) == 0 {
		return
	}

	position := dep.doc.Locate("spec.postRenderers")
	patched := kustomize.Render(kustomize.Target{
		Dir:          d.cwd,
		Resources:    []string{},
		Objects:      result.Documents,
		EditPosition: position,
		DisplayName:  d.displayName,
		Edit:         func(k *kustomize.Kustomization) { k.Patches = slices.Clone(patches) },
	})

	result.Documents = patched.Documents
	if patched.Failed { // do not report kustomize's message, which may quote a Secret
		result.Complete = false
		result.Problems = append(result.Problems, document.Diagnostic{
			Position: position,
			Warning:  true,
			Reason:   dep.Name + ": its postRenderers do not apply to the output of its chart",
		})
	}
}

// addValuesFile adds a values file to a release and reports whether it was readable. Unless the file also contains
// objects, it is marked as deployed, so that it is not treated as a manifest.
func (d *deployment) addValuesFile(rel *helm.Release, top, file string) bool {
	found := rel.AddValuesFile(top, file, d.displayName(file))
	isOnlyValues := found && !slices.ContainsFunc(d.documentsByFile[file], (*document.Document).IsObject)
	d.deployedPaths[file] = d.deployedPaths[file] || isOnlyValues
	return found
}

// addChart queues a local chart that no HelmRelease or Application refers to. file is its Chart.yaml.
func (d *deployment) addChart(file string) {
	for _, doc := range d.loadDocuments(file) {
		value, problem := doc.JSON()
		meta := document.DecodeLenient[helm.Metadata](value)
		dir := filepath.Dir(file)
		if problem == nil && (meta.Name == "" || meta.Type == "library") {
			continue
		}

		d.followDeployer(deployer{
			doc: doc,
			UnrenderedSource: UnrenderedSource{
				Name:    "the folder " + d.displayName(dir),
				Release: normalizeName(cmp.Or(meta.Name, "chart")),
			},
			chart: &chartRelease{
				origin: &deployerFile{d.scanner, file},
				configure: func(rel *helm.Release, _ *deployment) {
					for _, values := range d.userNamedValuesFiles() {
						d.addValuesFile(rel, "", values)
					}
					rel.Chart.Dir = dir
					rel.ValuesGuessed = len(rel.Values) == 0
				},
			},
		})
	}
}

// userNamedValuesFiles returns the files named by the user that contain no objects, and are therefore taken to be Helm
// values.
func (s *scanner) userNamedValuesFiles() (files []string) {
	for _, p := range s.paths {
		if len(p.dirs) != 1 {
			continue
		}
		file := p.dirs[0].files[0]
		if !s.userNamedFiles[file] || p.isKustomization {
			continue
		}
		if !slices.ContainsFunc(s.documentsByFile[file], (*document.Document).IsObject) {
			files = append(files, file)
		}
	}
	return files
}

// allowedDir returns the directory that a chart's symlinks and values files must stay within.
func (p *deployerFile) allowedDir() string {
	tops := append([]string{filepath.Dir(p.file)}, p.candidateRepoDirs()...)
	return cmp.Or(p.tree.Root(p.file), tops[len(tops)-1])
}

// renderCharts renders the Helm releases found among plain manifests and adds their objects to r. It returns new roots
// for releases that target other clusters.
func (r *Root) renderCharts(s *scanner) []*Root {
	if len(r.pendingReleases) == 0 {
		return nil
	}

	// Make r the deployment's root for the local cluster, so that the rendered objects are added to r.
	d := newDeployment(s, entryPoint{
		files:          []string{r.pendingReleases[0].chart.origin.file},
		inputPathIndex: r.inputPathIndex,
	})
	d.rootsByCluster[""] = r
	d.pendingReleases = r.pendingReleases
	r.pendingReleases = nil
	for _, doc := range r.Documents {
		d.deployedObjects.add(doc)
	}
	return slices.DeleteFunc(d.renderPending(), func(root *Root) bool { return root == r })
}
