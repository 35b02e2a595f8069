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

// CheckFiles lists what is broken in manifests. It checks each root apart, and reports a mistake in a base once. Calls
// often lead into another root, so it follows them in all roots that fit together.
func CheckFiles(ctx context.Context, in manifest.Input) (check.Report, error) {
	sets, joined, err := manifest.ReadPerRootAndMerged(in)
	if err != nil {
		return check.Report{}, err
	}

	all := check.Report{Findings: []check.Entry{}}
	for _, set := range slices.Concat(sets, slices.DeleteFunc(slices.Clone(joined),
		func(s *manifest.Set) bool { return slices.Contains(sets, s) })) {
		f, err := filesOf(ctx, set, in.Namespace)
		if err != nil {
			return all, err
		}
		if slices.Contains(sets, set) {
			all.Merge(f.check(), set.Root)
			if set.Root != "" {
				all.Roots = append(all.Roots, set.Root)
			}
		}
		if slices.Contains(joined, set) {
			all.Merge(f.calls(), set.Root)
		}
	}

	all.DropRepeatedCalls()
	if all.Services+all.Ingresses+all.Gateways+all.Routes == 0 && len(all.Errors)+len(all.Findings) == 0 &&
		slices.ContainsFunc(sets, (*manifest.Set).IsIncomplete) {
		all.Errors = append(all.Errors, "nothing was checked: the files have no Service, Ingress or route, except in the "+
			"parts that are listed as not checked")
	}
	return all, nil
}

// ExplainFiles answers a question from the objects that could be read. unread lists the others.
func ExplainFiles(ctx context.Context, in manifest.Input, q explain.Query) (r explain.Result, unread []string,
	err error) {
	sets, err := manifest.ReadMerged(in)
	if err != nil {
		return r, nil, err
	}

	var answers []explain.Result
	var roots []string
	for i, set := range sets {
		f, failed := filesOf(ctx, set, in.Namespace)
		if failed != nil {
			return r, nil, failed
		}
		one, failed := f.explain(q)
		if i == 0 {
			r = one
			err = failed
		}
		if failed == nil && concerns(one) {
			answers, roots = append(answers, one), append(roots, set.Root)
		}
	}

	unread = manifest.Errors(sets)
	if len(answers) == 0 || len(sets) == 1 {
		return r, unread, err
	}
	if i := slices.IndexFunc(answers, func(a explain.Result) bool { return a.Verdict != answers[0].Verdict }); i > 0 {
		return r, unread, fmt.Errorf("the verdict is %q for %s, but %q for %s; choose one with -k or -f",
			answers[0].Verdict, roots[0], answers[i].Verdict, roots[i])
	}

	i := max(0, slices.IndexFunc(answers, func(a explain.Result) bool { return !a.Certain }))
	r = answers[i]
	r.Notes = append(r.Notes, "the files have alternatives; this answer is for "+cmp.Or(roots[i], in.Name()))
	return r, unread, nil
}

// concerns reports whether the objects that have given an answer include its client or its destination.
func concerns(r explain.Result) bool {
	return r.Code.Doc().ChangedBy&model.UnreadRoutes == 0 && (r.From.Pod != nil || r.Service != "" || r.HTTP != nil ||
		r.Gateway != nil || r.NetworkPolicies != nil || len(r.Backends) > 0)
}
