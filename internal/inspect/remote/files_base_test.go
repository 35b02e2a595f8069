package remote

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
)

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

	apps := repeat(app, n)
	for _, c := range []struct {
		name, old, new           string
		maxEvaluations, numPairs int
	}{
		{"no change", apps + repeat(policy, n), repeat(policy, n) + apps, 0, 0},
		{"one policy for all", apps, apps + denyAll, 2, n * n},
		{"one of many policies", apps + repeat(policy, n-1), apps + repeat(policy, n), n, n - 1},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"old.yaml": c.old, "new.yaml": c.new} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}

		in := manifest.Input{Paths: []string{filepath.Join(dir, "new.yaml")}}
		report, err := CompareFiles(t.Context(), in, filepath.Join(dir, "old.yaml"))
		if err != nil {
			t.Fatal(err)
		}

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
