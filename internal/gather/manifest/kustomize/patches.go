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

// cleanPatches leaves only the field patches, and keeps the order in which kustomize applies the older fields.
func (c *cleaner) cleanPatches(k *Kustomization) {
	var all []Patch
	for i, p := range k.PatchesStrategicMerge {
		merge := Patch{Path: string(p)}
		if strings.ContainsAny(merge.Path, "\n{") {
			merge = Patch{Patch: string(p)}
		}
		all = append(all, c.patch(fmt.Sprintf("patchesStrategicMerge[%d]", i), merge)...)
	}

	for i, p := range k.Patches {
		all = append(all, c.patch(fmt.Sprintf("patches[%d]", i), p)...)
	}

	var late []string // these see the namespace and the prefix of their own kustomization
	for i, written := range k.PatchesJson6902 {
		for _, p := range c.patch(fmt.Sprintf("patchesJson6902[%d]", i), written) {
			config, _ := json.Marshal(p) // it came from JSON
			late = append(late, c.virtual(fmt.Appendf(nil,
				`{"apiVersion": "builtin", "kind": "PatchTransformer", `+
					`"metadata": {"name": "json6902-%d"}, %s`, len(late), config[1:])))
		}
	}

	if len(late) > 0 && len(k.Replacements) > 0 { // these come after them
		config, _ := json.Marshal(k.Replacements) // they came from JSON
		late = append(late, c.virtual(fmt.Appendf(nil,
			`{"apiVersion": "builtin", "kind": "ReplacementTransformer", `+
				`"metadata": {"name": "replacements"}, "replacements": %s}`, config)))
		k.Replacements = nil
	}
	k.Patches, k.PatchesStrategicMerge, k.PatchesJson6902, k.Transformers = all, nil, nil, append(late, k.Transformers...)
}

func patchFiles(folder string, k Kustomization) (all []string) {
	for _, p := range slices.Concat(k.Patches, k.PatchesJson6902) {
		all = append(all, resolve(folder, p.Path))
	}
	for _, p := range k.PatchesStrategicMerge {
		all = append(all, resolve(folder, string(p)))
	}
	return all
}

// patch returns the patches that kustomize gets in place of one, and records where they are written.
func (c *cleaner) patch(field string, p Patch) (all []Patch) {
	if !c.keeps(field, &p.Path) {
		return nil
	}

	documents := document.Split("", []byte(p.Patch))
	if p.Path != "" {
		documents = c.documentsOf(resolve(c.folder, p.Path))
	}

	for _, d := range documents {
		if _, problem := d.JSON(); problem != nil && p.Path == "" && hasAlias([]byte(p.Patch)) {
			c.report(field, "", problem.Reason, false)
			return nil
		}

		written := patch{Document: d, target: p.Target}
		if p.Path == "" {
			written.inline = c.file
			written.field = field
			written.text = strings.TrimSpace(p.Patch)
		}

		c.patches = append(c.patches, written)
		// A patch with a target may find nothing.
		if h := d.Header(); c.forgiving && p.Target == nil && h.Kind != "" {
			value, _ := d.JSON()
			all = append(all, Patch{
				Patch:   string(value),
				Options: p.Options,
				Target: &types.Selector{
					ResId: resid.ResId{Gvk: resid.Gvk{Kind: h.Kind}, Name: regexp.QuoteMeta(h.Metadata.Name)}},
			})
		}
	}

	if len(all) == 0 {
		return []Patch{p}
	}
	if p.Path != "" {
		c.Files = append(c.Files, resolve(c.folder, p.Path))
	}
	return all
}
