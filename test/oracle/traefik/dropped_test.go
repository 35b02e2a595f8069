package traefik

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/remote"
)

// onlyNoted lists the dropped routes that another Traefik or an unrendered chart could still make work.
var onlyNoted = []string{"other-class", "no-transport"}

func TestAllReportsTheRoutesThatTraefikDrops(t *testing.T) {
	traefik := fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {name: traefik, namespace: edge}, "+
		"spec: {containers: [{name: main, image: 'traefik:v3.7', args: ['%s']}]}}", strings.Join(traefikSettings, "', '"))
	input := manifest.Input{Paths: []string{"-"}, Stdin: strings.NewReader(readManifests(t) + traefik)}
	report, err := remote.CheckFiles(t.Context(), input)
	failOn(t, "check the manifests", err)
	recording, err := os.ReadFile(droppedFile)
	failOn(t, "read the recording", err)

	severities := map[string]check.Severity{}
	for _, entry := range slices.Concat(report.Notes, report.Findings) {
		severities[entry.Name] = entry.Severity
	}
	severities["case-other-in-chain"] = severities["far-chain"] // the chain has the wrong reference

	compared := 0
	for line := range strings.Lines(string(recording)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Fields(line)
		name := strings.TrimSuffix(strings.TrimPrefix(fields[0], "http://"), ".test/")

		var want check.Severity
		switch works := fields[1] == "200"; {
		case works && name == "one-entry-point-of-two":
			want = check.Doubtful
		case works:
		case slices.Contains(onlyNoted, name):
			want = check.Note
		default:
			want = check.Broken
		}

		if got := severities["case-"+name]; got != want {
			t.Errorf("%s: Traefik answers %s, but the finding is %q, not %q", name, fields[1], got, want)
		}
		compared++
	}
	if compared < 30 {
		t.Errorf("only %d routes are compared", compared)
	}
}
