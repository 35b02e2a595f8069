package ingress

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// WriteValues prints the Helm values as a file for `helm install -f`.
func (m Migration) WriteValues(w io.Writer) error {
	text, err := yaml.Marshal(m.Values)
	if err == nil {
		_, err = w.Write(text)
	}
	return err
}

// WriteText prints the report: the Ingresses with the worst results first, then the installations, and finally the
// settings for minato.
func (m Migration) WriteText(w io.Writer) error {
	var b strings.Builder
	var counts []string
	for _, result := range slices.Backward(resultsBestToWorst) {
		n := 0
		for _, c := range m.Ingresses {
			if c.Result == result {
				n++
				fmt.Fprintf(&b, "%-8s %s (class %q)%s\n", result, c.Ingress, c.Class,
					model.PrefixIfNotEmpty(" in ", c.ManifestRoot))
				writeLines(&b, "         - ", c.Problems)
			}
		}
		// The counts are printed in the opposite order, the best result first.
		counts = slices.Insert(counts, 0, fmt.Sprintf("%s: %d", result, n))
	}

	fmt.Fprintf(&b, "\n%s\n", strings.Join(counts, ", "))
	writeLines(&b, "note: ", m.Notes)
	writeLines(&b, "not read: ", plural.CollapseSimilar(m.UnreadObjects))
	for _, c := range m.Controllers {
		c.writeText(&b)
	}

	if len(m.Controllers) > 0 {
		b.WriteString("\nThe results assume these values for minato's chart; --values prints only the values:\n\n")
		if err := m.WriteValues(&b); err != nil {
			return err
		}
		b.WriteString("\nOn a single machine:\n\n")
		writeLines(&b, "", m.SetupScript)
		b.WriteString("sudo minato up --replace --detach")
		for _, flag := range m.MinatoUpFlags {
			b.WriteString(" \\\n  " + shellQuote(flag))
		}
		b.WriteString("\n")
	}

	_, err := io.WriteString(w, b.String())
	return err
}

func (c ControllerCheck) writeText(b *strings.Builder) {
	workload := cmp.Or(c.Workload, "no ingress-nginx was found, so its default flags are assumed")
	fmt.Fprintf(b, "\nclass %s: %s\n", strings.Join(c.Classes, ", "), workload)
	for _, s := range c.Services {
		details := strings.Join(append([]string{s.Type}, s.Addresses...), " ")
		fmt.Fprintf(b, "  address  Service %s (%s)\n", s.Service, details)
	}
	writeLines(b, "  differs  ", c.Differences)
	writeLines(b, "  hint     ", c.Hints)
	writeLines(b, "  keep     ", c.ObjectsToKeep)
}

func writeLines(b *strings.Builder, label string, lines []string) {
	for _, line := range lines {
		b.WriteString(label + line + "\n")
	}
}

var shellSafeWord = regexp.MustCompile(`^[\w=:,./@+-]+$`)

// shellQuote quotes text for a POSIX shell if necessary.
func shellQuote(text string) string {
	if shellSafeWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
