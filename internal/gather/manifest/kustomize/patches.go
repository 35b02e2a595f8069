package kustomize

//lint:file-ignore SA1019 kustomizations still have the deprecated fields

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/resid"

	"minato/internal/gather/manifest/document"
)

// cleanPatches cleans all patches and rewrites the deprecated fields patchesStrategicMerge and patchesJson6902, while
// preserving the order in which kustomize applies them.
func (c *cleaner) cleanPatches(k *Kustomization) {
	var patches []Patch
	for i, p := range k.PatchesStrategicMerge {
		merge := Patch{Path: string(p)}
		if strings.ContainsAny(merge.Path, "\n{") {
			merge = Patch{Patch: string(p)}
		}
		patches = append(patches, c.cleanPatch(fmt.Sprintf("patchesStrategicMerge[%d]", i), merge)...)
	}

	for i, p := range k.Patches {
		patches = append(patches, c.cleanPatch(fmt.Sprintf("patches[%d]", i), p)...)
	}

	// kustomize applies patchesJson6902 after the namespace and name prefix. Convert them to transformers, which also run
	// that late.
	var transformers []string
	for i, written := range k.PatchesJson6902 {
		for _, p := range c.cleanPatch(fmt.Sprintf("patchesJson6902[%d]", i), written) {
			config, _ := json.Marshal(p) // cannot fail: the value was decoded from JSON
			// Append the patch's JSON fields to the transformer. config[1:] is the patch without its opening brace.
			transformers = append(transformers, c.addVirtualFile(fmt.Appendf(nil,
				`{"apiVersion": "builtin", "kind": "PatchTransformer", `+
					`"metadata": {"name": "json6902-%d"}, %s`, len(transformers), config[1:])))
		}
	}

	// replacements must run after these patches, so they become a transformer too
	if len(transformers) > 0 && len(k.Replacements) > 0 {
		config, _ := json.Marshal(k.Replacements) // cannot fail: the value was decoded from JSON
		transformers = append(transformers, c.addVirtualFile(fmt.Appendf(nil,
			`{"apiVersion": "builtin", "kind": "ReplacementTransformer", `+
				`"metadata": {"name": "replacements"}, "replacements": %s}`, config)))
		k.Replacements = nil
	}

	k.Patches = patches
	k.PatchesStrategicMerge = nil
	k.PatchesJson6902 = nil
	k.Transformers = append(transformers, k.Transformers...)
}

func patchFiles(dir string, k Kustomization) (files []string) {
	for _, p := range slices.Concat(k.Patches, k.PatchesJson6902) {
		files = append(files, resolvePath(dir, p.Path))
	}
	for _, p := range k.PatchesStrategicMerge {
		files = append(files, resolvePath(dir, string(p)))
	}
	return files
}

// cleanPatch returns the patches to pass to kustomize in place of p, and records where p is defined.
func (c *cleaner) cleanPatch(field string, p Patch) (patches []Patch) {
	if !c.rewriteToLocalPath(field, &p.Path) {
		return nil
	}

	documents := document.Split("", []byte(p.Patch))
	if p.Path != "" {
		documents = c.loadDocuments(resolvePath(c.dir, p.Path))
	}

	for _, d := range documents {
		// The YAML aliases in an inline patch that fails to parse may expand without limit, so do not pass it to kustomize.
		if _, problem := d.JSON(); problem != nil && p.Path == "" && hasAlias([]byte(p.Patch)) {
			c.reportProblem(field, "", problem.Reason, false)
			return nil
		}

		record := patch{Document: d, target: p.Target}
		if p.Path == "" {
			record.parentKustomization = c.kustomizationDoc
			record.field = field
			record.text = strings.TrimSpace(p.Patch)
		}
		c.patches = append(c.patches, record)

		// kustomize fails if a patch without a target matches no object. With an explicit target, it does not.
		if h := d.Header(); c.allowUnmatchedPatches && p.Target == nil && h.Kind != "" {
			value, _ := d.JSON()
			patches = append(patches, Patch{
				Patch:   string(value),
				Options: p.Options,
				Target: &types.Selector{
					ResId: resid.ResId{Gvk: resid.Gvk{Kind: h.Kind}, Name: regexp.QuoteMeta(h.Metadata.Name)}},
			})
		}
	}

	if len(patches) == 0 { // no document was given an explicit target
		return []Patch{p}
	}

	// The patches are inline now, so kustomize will not read the patch file. Record the file as read here.
	if p.Path != "" {
		c.Files = append(c.Files, resolvePath(c.dir, p.Path))
	}
	return patches
}
