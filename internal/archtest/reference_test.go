package archtest

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the generated files of the manual anew")

// expectGenerated compares a file below the root with what it must contain.
func expectGenerated(t *testing.T, file, want string) {
	t.Helper()
	if *update {
		if err := os.WriteFile("../../"+file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if read(t, file) != want {
		t.Errorf("%s is out of date; run `go test ./internal/archtest -update`", file)
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// chartText returns the values, templates and alerts of the Helm chart.
func chartText(t *testing.T) string {
	t.Helper()
	files, _ := filepath.Glob("../../deploy/chart/*/*")
	text := read(t, "deploy/chart/values.yaml")
	for _, file := range files {
		text += read(t, strings.TrimPrefix(filepath.ToSlash(file), "../../"))
	}
	return text
}

const helmValuesIntro = `# Helm values

<!-- Generated from values.yaml by: go test ./internal/archtest -update -->

These are all values of [minato's Helm chart](../start/install.md), with their defaults. Helm rejects unknown values.

The three ` + "`config`" + ` maps take [the flags of minato-agent](agent.md#settings), which Helm does not check. With an
unknown key or an invalid value, the new pods do not start, and their log names the key.
`

var topLevelKey = regexp.MustCompile(`(?m)^(\w+):`)

func TestTheReferenceHasTheHelmValues(t *testing.T) {
	want := helmValuesIntro
	for block := range strings.SplitSeq(strings.TrimSpace(read(t, "deploy/chart/values.yaml")), "\n\n") {
		if key := topLevelKey.FindStringSubmatch(block); key != nil {
			want += "\n## " + key[1] + "\n\n```yaml\n" + block + "\n```\n"
		}
	}
	expectGenerated(t, "docs/reference/helm-values.md", want)
}

var ownName = regexp.MustCompile(`[a-z.-]*minato\.io/[a-z0-9-]*`)

func TestTheReferenceListsEveryNameInMinatosDomain(t *testing.T) {
	listed := ownName.FindAllString(pageAt(t, "docs/reference/annotations.md").text, -1)
	used := ownName.FindAllString(strings.Join(literals(t), "\n")+chartText(t), -1)
	if len(used) < 20 {
		t.Fatalf("found only %d names: the pattern is broken", len(used))
	}
	for _, name := range used {
		if !slices.Contains(listed, name) {
			t.Errorf("docs/reference/annotations.md lacks %s", name)
		}
	}
}

// The programs and the chart of the last release print these pages and sections.
func TestThePagesThatReleasesNameStillExist(t *testing.T) {
	for file, sections := range map[string][]string{
		"start/install.md":         {"Go back"},
		"migrate/coredns.md":       {"Move DNS by hand"},
		"migrate/metallb.md":       {"Remove MetalLB"},
		"migrate/ingress-nginx.md": {"Host ports", "Remove ingress-nginx"},
		"guides/loadbalancer.md":   nil, "operate/monitoring.md": nil, "operate/troubleshooting.md": nil,
		"reference/agent.md": nil,
	} {
		text := read(t, "docs/"+file)
		for _, section := range sections {
			if !strings.Contains(text, section) {
				t.Errorf("docs/%s lacks %q", file, section)
			}
		}
	}
}
