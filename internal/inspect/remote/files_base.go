package remote

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/manifest"
	"minato/internal/gather/manifest/repository"
	"minato/internal/inspect/change"
	"minato/internal/inspect/explain/check"
)

// CompareFiles is like CheckFiles, but reports only what has changed since the checkout at base.
func CompareFiles(ctx context.Context, in manifest.Input, base string) (check.Report, error) {
	checkouts, err := repository.PairWithBase(in, base)
	if err != nil {
		return check.Report{}, err
	}

	after, err := readTree(ctx, checkouts.New, strings.NewReplacer())
	if err != nil {
		return check.Report{}, err
	}

	before, err := readTree(ctx, checkouts.Old, checkouts.AsInNew)
	isEmpty := errors.Is(err, manifest.ErrNoObjects)
	if err != nil && !isEmpty {
		return check.Report{}, fmt.Errorf("read --base: %w", err)
	}

	report := change.Compare(before, after)
	report.Base.Path = base
	report.Base.IsEmpty = isEmpty
	return report, nil
}

// readTree checks one checkout. paths rewrites the paths in the names of its roots and in its remarks.
func readTree(ctx context.Context, in manifest.Input, paths *strings.Replacer) (tree change.Tree, err error) {
	tree.Report, err = checkRoots(ctx, in, func(m *manifestCluster, part check.Report, isMerged bool) {
		part.Calls = slices.Clone(part.Calls) // Report.Merge edits the original
		cluster := &change.Cluster{
			Root:     paths.Replace(m.set.Root),
			Report:   part,
			Set:      m.set,
			World:    m.cluster.World,
			Explain:  m.explain,
			Finalize: m.finalizeReport,
		}
		if isMerged {
			tree.Merged = append(tree.Merged, cluster)
		} else {
			tree.Roots = append(tree.Roots, cluster)
		}
	})

	for i, text := range tree.Report.NotChecked {
		tree.Report.NotChecked[i] = paths.Replace(text)
	}
	return tree, err
}
