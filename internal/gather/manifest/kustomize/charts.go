package kustomize

import (
	"bytes"
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
)

// renderCharts renders the kustomization's helmCharts and returns the resource entries that replace them.
func (c *cleaner) renderCharts(k *Kustomization) (entries []string) {
	var waits []func() helm.Result
	for i := range k.HelmCharts {
		waits = append(waits, c.Helm.StartRender(c.newRelease(k, i)))
	}

	for i, chart := range k.HelmCharts {
		result := waits[i]()
		c.Problems = append(c.Problems, result.Problems...)
		entries = append(entries, c.addRenderedObjects(result.Documents)...)

		// Rendering drops all CRDs and most Helm hooks, so a patch that targets one of them may match nothing.
		c.hasSkippedParts = true
		if !result.Complete {
			entries = append(entries, c.addSourcePlaceholder(UnrenderedSource{
				Source:    "the chart " + chart.Name,
				Namespace: chart.Namespace,
				Release:   cmp.Or(chart.ReleaseName, chart.Name),
			}))
		}
	}
	return entries
}

// newRelease converts the element of helmCharts at index into a Helm release.
func (c *cleaner) newRelease(k *Kustomization, index int) helm.Release {
	chart := k.HelmCharts[index]
	rel := helm.Release{
		Title:       "the release of " + chart.Name,
		Source:      c.kustomizationDoc,
		SourceField: fmt.Sprintf("helmCharts[%d]", index),
		Name:        cmp.Or(chart.ReleaseName, chart.NameTemplate, "release-name"),
		Namespace:   cmp.Or(chart.Namespace, k.Namespace, c.topLevelNamespace, "default"),
		KubeVersion: chart.KubeVersion,
		APIVersions: chart.ApiVersions,
		Chart:       helm.Chart{Repository: chart.Repo, Name: chart.Name, Version: chart.Version},
	}
	if c.Helm == nil {
		return rel
	}

	rel.ValuesGuessed = strings.Contains(rel.Name, "{{")

	// Like kustomize, look for a local copy under helmGlobals.chartHome first. A chart without a repo must be there.
	globals := cmp.Or(k.HelmGlobals, new(types.HelmGlobals))
	home := resolvePath(c.dir, cmp.Or(globals.ChartHome, types.HelmDefaultHome))
	if chart.Repo != "" && chart.Version != "" {
		home = filepath.Join(home, chart.Name+"-"+chart.Version)
	}
	if dir := filepath.Join(home, chart.Name); helm.IsChart(dir) || chart.Repo == "" {
		rel.SetChartDir(c.RootDir, dir, c.DisplayName)
		c.Files = append(c.Files, filepath.Join(dir, helm.ChartFile))
	}

	addFile := func(entry string) {
		path := resolvePath(c.dir, entry)
		found := rel.AddValuesFile(c.RootDir, path, c.DisplayName(path))
		switch {
		case found:
			c.Files = append(c.Files, path)
		case remotePattern.MatchString(entry) || document.IsFile(path):
			rel.AddMissingValuesFile(entry)
		default:
			rel.Failf("there is no file %s", entry)
		}
	}
	// valuesMerge says how valuesInline and valuesFile combine. Inline values win by default. With "replace" they are used
	// alone, and with "merge" the file wins.
	if chart.ValuesFile != "" && (chart.ValuesMerge != "replace" || len(chart.ValuesInline) == 0) {
		addFile(chart.ValuesFile)
	}

	rel.AddValuesField(c.kustomizationDoc, rel.SourceField+".valuesInline")
	if chart.ValuesMerge == "merge" {
		slices.Reverse(rel.Values)
		if chart.ValuesFile == "" {
			rel.UnreadValues = append(rel.UnreadValues, "the defaults that valuesMerge prefers")
		}
	}

	for _, entry := range chart.AdditionalValuesFiles {
		addFile(entry)
	}
	return rel
}

// addRenderedObjects serves already rendered documents as one virtual file, and returns its resource entry. The
// documents keep their source positions.
func (c *cleaner) addRenderedObjects(documents []*document.Document) []string {
	var items [][]byte
	for _, d := range documents {
		value, _ := d.JSON()
		items = append(items, value)
	}
	if len(items) == 0 {
		return nil
	}

	entry := c.addVirtualFile(encodeList(items))
	c.documentsByFile[resolvePath(c.dir, entry)] = documents
	return []string{entry}
}

func encodeList(items [][]byte) []byte {
	return fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "List", "items": [%s]}`, bytes.Join(items, []byte(",")))
}
