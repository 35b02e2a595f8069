package remote

import (
	"context"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
)

// checkVariants checks the objects that others of the same name have replaced in a set. It returns only findings, which
// are advisory. It must run before the set itself is checked, which would list those objects as not checked.
func checkVariants(ctx context.Context, set *manifest.Set, namespace string) (check.Report, error) {
	variants, err := set.ReadVariants()
	if err != nil {
		return check.Report{}, err
	}

	var report check.Report
	for _, variant := range variants {
		cluster, err := newManifestCluster(ctx, variant, namespace)
		if err != nil {
			return report, err
		}

		objects, calls := cluster.check(), cluster.checkCalls()
		findings := slices.DeleteFunc(slices.Concat(objects.Findings, calls.Findings), func(f check.Entry) bool {
			return variant.IsOfOtherVariant(f.Object())
		})
		for i := range findings {
			findings[i].IsAdvisory = true
		}
		report.Merge(check.Report{Findings: findings, Ignored: slices.Concat(objects.Ignored, calls.Ignored)}, "")
	}
	return report, nil
}
