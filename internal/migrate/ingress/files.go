package ingress

import (
	"context"
	"reflect"
	"slices"

	"minato/internal/gather/installation"
	"minato/internal/gather/manifest"
	"minato/internal/model"
)

// CheckFiles is Check for manifests. If they have alternatives, such as two overlays, it lists the Ingresses of each,
// and the settings for the first one that has any.
func CheckFiles(ctx context.Context, in manifest.Input, policy model.IngressPolicy) (Migration, error) {
	sets, err := manifest.ReadMerged(in)
	if err != nil {
		return Migration{}, err
	}

	var merged Migration
	ingresses := []IngressCheck{}
	notRead := []string(nil)
	for i, set := range sets {
		m, err := checkManifestSet(ctx, set, policy)
		if err != nil {
			return Migration{}, err
		}

		if i == 0 || len(merged.Ingresses)+len(merged.Controllers) == 0 {
			merged = m
		} else if len(m.Ingresses)+len(m.Controllers) > 0 && !reflect.DeepEqual(m.Values, merged.Values) {
			merged.OtherValues, merged.Controllers = append(merged.OtherValues, set.Root), append(merged.Controllers, m.Controllers...)
			merged.Notes = append(merged.Notes,
				set.Root+": it needs different values from those below; check it separately to get them")
		}

		for _, c := range m.Ingresses {
			if !slices.ContainsFunc(ingresses, func(e IngressCheck) bool { e.Root = ""; return reflect.DeepEqual(e, c) }) {
				if len(sets) > 1 {
					c.Root = set.Root
				}
				ingresses = append(ingresses, c)
			}
		}

		for _, text := range m.NotRead {
			if !slices.Contains(notRead, text) {
				notRead = append(notRead, text)
			}
		}
	}

	merged.Ingresses, merged.NotRead, merged.Errors = ingresses, notRead, manifest.Errors(sets)
	if len(ingresses)+len(merged.Controllers)+len(merged.Errors) == 0 && slices.ContainsFunc(sets,
		(*manifest.Set).IsIncomplete) {
		merged.Errors = []string{"nothing was checked: the files have no Ingress of ingress-nginx, except in the parts that " +
			"were not read"}
	}
	return merged, nil
}

func checkManifestSet(ctx context.Context, set *manifest.Set, policy model.IngressPolicy) (Migration, error) {
	cluster, err := installation.FromManifests(ctx, set)
	if err != nil {
		return Migration{}, err
	}
	m, err := migrator{Cluster: cluster, userPolicy: policy, manifests: set}.check(ctx)
	m.Notes, m.NotRead = append(m.Notes, set.Placeholders.Legend()...), append(m.NotRead, set.UnusedParts()...)
	return m, err
}
