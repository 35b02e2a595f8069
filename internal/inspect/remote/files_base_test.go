package remote

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
)

func compareTexts(t *testing.T, before, after string) check.Report {
	t.Helper()
	dir := t.TempDir()
	oldFile, newFile := filepath.Join(dir, "old.yaml"), filepath.Join(dir, "new.yaml")
	writeCheckoutFile(t, oldFile, before)
	writeCheckoutFile(t, newFile, after)

	report, err := CompareFiles(t.Context(), manifest.Input{Paths: []string{newFile}}, oldFile)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

func TestComparingPairsDoesNotEvaluateEveryPair(t *testing.T) {
	const (
		app = "---\n{apiVersion: v1, kind: Pod, metadata: {name: a%[1]d, labels: {app: a%[1]d}}, spec: {containers: [{name: a}]}}\n" +
			"---\n{apiVersion: v1, kind: Service, metadata: {name: a%[1]d}, spec: {selector: {app: a%[1]d}, ports: [{port: 80}]}}\n"
		policy = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a%[1]d}, spec: {podSelector: " +
			"{matchLabels: {app: a%[1]d}}, ingress: [{from: [{podSelector: {matchLabels: {app: a%[1]d}}}]}]}}\n"
		denyAll = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}}}\n"
		n       = 200
	)
	repeat := func(format string, count int) string {
		var b strings.Builder
		for i := range count {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}

	// Each of these workloads has a policy of its own, so there are more pairs than the limit allows.
	const many, limit = 520, 250_000
	capped := compareTexts(t, repeat(app, many), repeat(app, many)+repeat(policy, many))
	isMentioned := strings.Contains(fmt.Sprint(capped.NotChecked), "too many policies have changed")
	if capped.Base.NumEvaluations > limit || len(capped.Base.Pairs) == 0 || !isMentioned {
		t.Errorf("%d evaluations found %d pairs, and left %q", capped.Base.NumEvaluations, len(capped.Base.Pairs),
			capped.NotChecked)
	}

	apps := repeat(app, n)
	for _, c := range []struct {
		name, old, new           string
		maxEvaluations, numPairs int
	}{
		{"no change", apps + repeat(policy, n), repeat(policy, n) + apps, 0, 0},
		{"one policy for all", apps, apps + denyAll, 2, n * n},
		{"one of many policies", apps + repeat(policy, n-1), apps + repeat(policy, n), n, n - 1},
	} {
		report := compareTexts(t, c.old, c.new)
		numPairs := 0
		for _, pair := range report.Base.Pairs {
			numPairs += len(pair.From) * len(pair.To)
		}
		if report.Base.NumEvaluations > c.maxEvaluations || numPairs != c.numPairs {
			t.Errorf("%s: %d evaluations found %d pairs; want at most %d, and %d", c.name, report.Base.NumEvaluations,
				numPairs, c.maxEvaluations, c.numPairs)
		}
	}
}
