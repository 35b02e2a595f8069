package ingress

import (
	"context"
	"reflect"
	"slices"

	"minato/internal/gather/installation"
	"minato/internal/gather/manifest"
	"minato/internal/model"
)

// CheckFiles is like Check, but reads manifests instead of a cluster. The manifests may have several roots, such as two
// Kustomize overlays. The result then lists the Ingresses of all roots, but the Helm values of only the first root that
// has an Ingress or a controller.
func CheckFiles(ctx context.Context, in manifest.Input, policy model.IngressPolicy) (Migration, error) {
	sets, err := manifest.ReadMerged(in)
	if err != nil {
		return Migration{}, err
	}

	var merged Migration
	ingresses := []IngressCheck{}
	var notRead []string
	for i, set := range sets {
		m, err := checkManifestSet(ctx, set, policy)
		if err != nil {
			return Migration{}, err
		}

		// The first root that is not empty supplies the Helm values. A later root that needs other values gets a note.
		if i == 0 || merged.isEmpty() {
			merged = m
		} else if !m.isEmpty() && !reflect.DeepEqual(m.Values, merged.Values) {
			merged.RootsWithOtherValues = append(merged.RootsWithOtherValues, set.Root)
			merged.Controllers = append(merged.Controllers, m.Controllers...)
			merged.Notes = append(merged.Notes,
				set.Root+": it needs different values from those below; check it separately to get them")
		}

		for _, c := range m.Ingresses {
			if hasSameResult(ingresses, c) {
				continue
			}
			if len(sets) > 1 {
				c.ManifestRoot = set.Root
			}
			ingresses = append(ingresses, c)
		}

		for _, text := range m.UnreadObjects {
			if !slices.Contains(notRead, text) {
				notRead = append(notRead, text)
			}
		}
	}

	merged.Ingresses = ingresses
	merged.UnreadObjects = notRead
	merged.Errors = manifest.Errors(sets)
	if merged.isEmpty() && len(merged.Errors) == 0 && slices.ContainsFunc(sets, (*manifest.Set).IsIncomplete) {
		merged.Errors = []string{"nothing was checked: the files have no Ingress of ingress-nginx, " +
			"except in the parts that were not read"}
	}
	return merged, nil
}

func (m Migration) isEmpty() bool {
	return len(m.Ingresses) == 0 && len(m.Controllers) == 0
}

// hasSameResult reports whether checks contains c, ignoring the field Root. c.Root must be empty.
func hasSameResult(checks []IngressCheck, c IngressCheck) bool {
	return slices.ContainsFunc(checks, func(other IngressCheck) bool {
		other.ManifestRoot = ""
		return reflect.DeepEqual(other, c)
	})
}

func checkManifestSet(ctx context.Context, set *manifest.Set, policy model.IngressPolicy) (Migration, error) {
	cluster, err := installation.FromManifests(ctx, set)
	if err != nil {
		return Migration{}, err
	}

	m, err := migrator{Cluster: cluster, userPolicy: policy, manifests: set}.check(ctx)
	m.Notes = append(m.Notes, set.Placeholders.DescribeStandIns()...)
	m.UnreadObjects = append(m.UnreadObjects, set.IgnoredInput()...)
	return m, err
}
