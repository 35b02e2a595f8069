package annotation

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
)

func kindFor(known definition) string {
	return append(slices.Clone(known.allowedOn.kinds), "Deployment")[0]
}

func expectOneFinding(t *testing.T, kind, key, value, want string) {
	t.Helper()
	values, ignored := Parse(kind, map[string]string{key: value})
	if len(values.enabled)+len(values.durations) > 0 {
		t.Errorf("%s=%q on a %s is used", key, value, kind)
	}
	if len(ignored) != 1 || !strings.Contains(ignored[0].String(), want) {
		t.Errorf("%s=%q on a %s: got %v, want a finding with %q", key, value, kind, ignored, want)
	}
}

func TestEveryAnnotationReportsTheSameMistakes(t *testing.T) {
	valid := map[valueType]string{typeString: "NoEndpoints", typeBool: "true", typeDuration: "5s"}
	for _, known := range definitions {
		kind, value := kindFor(known), valid[known.valueType]
		if _, ignored := Parse(kind, map[string]string{known.key: value}); len(ignored) > 0 {
			t.Errorf("%s=%s: %v", known.key, value, ignored)
		}

		for _, misspelled := range []string{
			known.key + "s",
			strings.Replace(known.key, "minato", "mintao", 1),
			strings.Replace(known.key, "minato", "Minato", 1),
			strings.Replace(known.key, "/", ".", 1),
			strings.Replace(known.key, ".io", "", 1),
			strings.Replace(known.key, ".io", ".dev", 1),
		} {
			expectOneFinding(t, kind, misspelled, value, "write "+known.key)
		}
		if known.allowedOn.kinds != nil {
			expectOneFinding(t, "Ingress", known.key, value, "has no effect on this Ingress")
		}
		if known.valueType != typeString {
			expectOneFinding(t, kind, known.key, "yes", `"yes" is not a`)
			expectOneFinding(t, kind, known.key, "", `"" is not a`)
		}
	}
}

func TestEveryBooleanAcceptsTheSameSpellings(t *testing.T) {
	for _, known := range definitions {
		if known.valueType != typeBool {
			continue
		}
		for text, want := range map[string]bool{"true": true, "True": true, "TRUE\r\n": true, "1": true, "False": false} {
			values, ignored := Parse(kindFor(known), map[string]string{known.key: text})
			if values.Enabled(known.key) != want || len(ignored) > 0 {
				t.Errorf("%s=%q: got %t and %v", known.key, text, values.Enabled(known.key), ignored)
			}
		}
	}
}

func TestAnOptionIsReportedAsAnAnnotation(t *testing.T) {
	expectOneFinding(t, model.KindBackendTLSPolicy, model.PinCertificateOption, "true", "spec.options")
}

func TestOtherAnnotationsAreLeftAlone(t *testing.T) {
	_, ignored := Parse("Service", map[string]string{
		model.HostAddressesAnnotation: "[]", "minato.io/gateway-labels": "", "example.com/drain-timeout": "soon",
	})
	if len(ignored) > 0 {
		t.Error(ignored)
	}
}

func TestTheReferenceListsTheAnnotationsOfTheTable(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/annotations.md")
	if err != nil {
		t.Fatal(err)
	}
	section, _, _ := strings.Cut(string(page), "## Controller and class names")

	var documented, defined []string
	for _, row := range regexp.MustCompile("(?m)^\\| `(.*?)` \\| [^|]*[Aa]nnotation").FindAllStringSubmatch(section, -1) {
		documented = append(documented, row[1])
	}
	for _, known := range definitions {
		defined = append(defined, known.key)
	}
	if !slices.Equal(documented, defined) {
		t.Errorf("the page lists %q, and the table has %q", documented, defined)
	}
}
