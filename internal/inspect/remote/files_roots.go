package remote

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// CheckFiles lists what is broken in a set of manifests. It checks each root (a top-level kustomization, or Flux or
// Argo CD object) separately, and reports a mistake in a shared base only once. Workloads often call Services of
// another root, so their calls are checked with all compatible roots merged.
func CheckFiles(ctx context.Context, in manifest.Input) (check.Report, error) {
	return checkRoots(ctx, in, func(*manifestCluster, check.Report, bool) {})
}

// checkRoots implements CheckFiles. It also passes each partial report to visit. isMerged is true for a report about
// the calls of merged roots.
func checkRoots(
	ctx context.Context, in manifest.Input, visit func(c *manifestCluster, part check.Report, isMerged bool),
) (check.Report, error) {
	perRoot, merged, err := manifest.ReadPerRootAndMerged(in)
	if err != nil {
		return check.Report{}, err
	}

	report := check.Report{Findings: []check.Entry{}}
	// A set may be in both perRoot and merged. Visit it only once, so that its cluster is built only once.
	mergedOnly := slices.DeleteFunc(slices.Clone(merged), func(s *manifest.Set) bool {
		return slices.Contains(perRoot, s)
	})
	for _, set := range slices.Concat(perRoot, mergedOnly) {
		cluster, err := newManifestCluster(ctx, set, in.Namespace)
		if err != nil {
			return report, err
		}
		if slices.Contains(perRoot, set) {
			variants, err := checkVariants(ctx, set, in.Namespace)
			if err != nil {
				return report, err
			}

			part := cluster.check()
			report.Merge(part, set.Root)
			report.Merge(variants, set.Root)

			part.Merge(variants, "")
			visit(cluster, part, false)
			if set.Root != "" {
				report.Roots = append(report.Roots, set.Root)
			}
		}
		if slices.Contains(merged, set) {
			part := cluster.checkCalls()
			visit(cluster, part, true)
			report.Merge(part, set.Root)
		}
	}

	report.DropDuplicateDNSFindings()

	isEmpty := report.NumChecked() == 0 && len(report.Errors) == 0 && len(report.Findings) == 0
	if isEmpty && slices.ContainsFunc(perRoot, (*manifest.Set).IsIncomplete) {
		report.Errors = append(report.Errors,
			"nothing was checked: the files have no Service, Ingress or route, except in the "+
				"parts that are listed as not checked")
	}
	return report, nil
}

// ExplainFiles runs a query against the objects in manifests. unread lists the errors for objects that could not be
// read. If the files describe several alternative clusters, it queries each one, and fails if their verdicts differ.
func ExplainFiles(ctx context.Context, in manifest.Input, q explain.Query) (r explain.Result, unread []string,
	err error) {
	sets, err := manifest.ReadMerged(in)
	if err != nil {
		return r, nil, err
	}

	var results []explain.Result
	var roots []string
	for i, set := range sets {
		cluster, setErr := newManifestCluster(ctx, set, in.Namespace)
		if setErr != nil {
			return r, nil, setErr
		}
		result, setErr := cluster.explain(q)
		// Fall back to the first set's answer if no set contains the client or the destination.
		if i == 0 {
			r = result
			err = setErr
		}
		if setErr == nil && involvesManifestObjects(result) {
			results = append(results, result)
			roots = append(roots, set.Root)
		}
	}

	unread = manifest.Errors(sets)
	if len(results) == 0 || len(sets) == 1 {
		return r, unread, err
	}
	if i := slices.IndexFunc(results, func(a explain.Result) bool { return a.Verdict != results[0].Verdict }); i > 0 {
		return r, unread, fmt.Errorf("the verdict is %q for %s, but %q for %s; choose one with -k or -f",
			results[0].Verdict, roots[0], results[i].Verdict, roots[i])
	}

	// All alternatives agree. Return an uncertain result if there is one, and else the first.
	i := max(0, slices.IndexFunc(results, func(a explain.Result) bool { return !a.Certain }))
	r = results[i]
	r.Notes = append(r.Notes, "the files have alternatives; this answer is for "+cmp.Or(roots[i], in.Name()))
	return r, unread, nil
}

// involvesManifestObjects reports whether the manifests that produced result r contain its client or its destination.
func involvesManifestObjects(r explain.Result) bool {
	if r.Code.Doc().DependsOnUnread&model.UnreadRoutes != 0 {
		return false
	}
	return r.From.Pod != nil || r.Service != "" || r.HTTP != nil || r.Gateway != nil || r.NetworkPolicies != nil ||
		len(r.Backends) > 0
}
