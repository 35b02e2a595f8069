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

// release is the chart of a deployer.
type release struct {
	at     *place
	folder string // of the chart, if the deployer itself tells that it is in this repository
	// complete adds the chart and the values. These may be in objects that are deployed after the deployer.
	complete func(*helm.Release, *deployment)
	// patches are applied to Helm's output, one list after the other.
	patches [][]kustomize.Patch
}

// renderCharts renders the charts that wait, several at a time. depth is 1 for those that no chart has created.
func (d *deployment) renderCharts(depth int) {
	const maxDepth = 5
	waiting := d.releases
	d.releases = nil
	var waits []func() helm.Result
	for _, by := range waiting {
		rel := helm.Release{
			Title:     by.Name,
			Source:    by.written,
			Name:      by.Release,
			Namespace: cmp.Or(by.Namespace, d.namespace),
		}

		by.chart.complete(&rel, d)
		if rel.Chart.Dir != "" {
			rel.SetChartDir(by.chart.at.bound(), rel.Chart.Dir, d.name)
			if file := filepath.Join(rel.Chart.Dir, helm.ChartFile); file != d.entry.files[0] {
				d.take(file, by)
			}
		}

		if depth > maxDepth {
			rel.Err = fmt.Errorf("more than %d charts create one another", maxDepth)
		}
		waits = append(waits, d.helm.Start(rel))
	}

	for i, by := range waiting {
		result := waits[i]()
		root := d.root(by.cluster)
		for _, patches := range by.chart.patches {
			d.postRender(&result, by, patches)
		}
		root.Problems = append(root.Problems, result.Problems...)
		if !result.Complete {
			root.Unrendered = append(root.Unrendered, by.UnrenderedSource)
		}
		for i, one := range result.Documents {
			result.Documents[i] = one.WithNamespace(by.Namespace)
		}
		d.add(result.Documents, by.chart.at.file, by)
	}
}

func (d *deployment) postRender(result *helm.Result, by deployer, patches []kustomize.Patch) {
	if len(patches) == 0 || len(result.Documents) == 0 {
		return
	}

	at := by.written.Locate("spec.postRenderers")
	patched := kustomize.Render(kustomize.Target{
		Dir:          d.cwd,
		Resources:    []string{},
		Objects:      result.Documents,
		EditPosition: at,
		DisplayName:  d.name,
		Edit:         func(k *kustomize.Kustomization) { k.Patches = slices.Clone(patches) },
	})

	result.Documents = patched.Documents
	if patched.Failed { // kustomize's message may quote a Secret
		result.Complete, result.Problems = false, append(result.Problems, document.Diagnostic{
			Position: at,
			Warning:  true,
			Reason:   by.Name + ": its postRenderers do not apply to the output of its chart",
		})
	}
}

// addValues reports whether it could read a file of values.
func (d *deployment) addValues(rel *helm.Release, top, file string) bool {
	found := rel.AddValuesFile(top, file, d.name(file))
	d.deployed[file] = d.deployed[file] || (found && !slices.ContainsFunc(d.read[file], (*document.Document).IsObject))
	return found
}

// addChart adds the folder of a chart that nothing deploys.
func (d *deployment) addChart(file string) {
	for _, written := range d.documents(file) {
		value, problem := written.JSON()
		meta := document.DecodeLenient[helm.Metadata](value)
		folder := filepath.Dir(file)
		if problem == nil && (meta.Name == "" || meta.Type == "library") {
			continue
		}

		d.follow(deployer{
			written: written,
			UnrenderedSource: UnrenderedSource{
				Name:    "the folder " + d.name(folder),
				Release: normalize(cmp.Or(meta.Name, "chart")),
			},
			chart: &release{
				at: &place{d.survey, file},
				complete: func(rel *helm.Release, _ *deployment) {
					for _, values := range d.namedValues() {
						d.addValues(rel, "", values)
					}
					rel.Chart.Dir = folder
					rel.ValuesGuessed = len(rel.Values) == 0
				},
			},
		})
	}
}

// namedValues returns the files that the user has named, and that have no objects.
func (s *survey) namedValues() (all []string) {
	for _, p := range s.paths {
		if len(p.folders) != 1 {
			continue
		}
		if file := p.folders[0].files[0]; s.named[file] && !p.only && !slices.ContainsFunc(s.read[file],
			(*document.Document).IsObject) {
			all = append(all, file)
		}
	}
	return all
}

// bound returns the folder that a chart's links and values must not leave.
func (p *place) bound() string {
	tops := append([]string{filepath.Dir(p.file)}, p.tops()...)
	return cmp.Or(document.GitRoot(p.file), tops[len(tops)-1])
}

// renderCharts adds the output of the releases among plain manifests. It returns the roots of other clusters.
func (r *Root) renderCharts(s *survey) []*Root {
	if len(r.releases) == 0 {
		return nil
	}
	d := newDeployment(s, entry{files: []string{r.releases[0].chart.at.file}, path: r.path})
	d.clusters[""], d.releases, r.releases = r, r.releases, nil
	for _, one := range r.Documents {
		d.deployedObjects.note(one)
	}
	return slices.DeleteFunc(d.finish(), func(root *Root) bool { return root == r })
}
