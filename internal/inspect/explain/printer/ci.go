package printer

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// formatCIMessage formats a finding for a CI system. It omits the file position, which such a system shows itself.
func formatCIMessage(f check.Entry) string {
	if f.File != "" {
		f.Position = ""
	}

	lines := []string{f.String()}
	if len(f.Roots) > 0 {
		lines = append(lines, "in "+plural.List(f.Roots, 3))
	}
	for _, advice := range f.Advice {
		lines = append(lines, "try: "+advice)
	}
	return layout.Escape(strings.Join(lines, "\n"))
}

// sarifLevel returns the SARIF level for a severity.
func sarifLevel(s check.Severity) string {
	switch s {
	case check.Doubtful:
		return "warning"
	case check.Note:
		return "note"
	}
	return "error"
}

// WriteGitHub prints a report as workflow commands, which GitHub Actions shows as annotations on a pull request. Each
// command is a single line, so that text from an object cannot inject another command.
func WriteGitHub(w io.Writer, r check.Report) error {
	dataEscaper := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A")
	propertyEscaper := strings.NewReplacer("%", "%25", "\r", "%0D", "\n", "%0A", ":", "%3A", ",", "%2C")

	var b strings.Builder
	for _, f := range slices.Concat(r.AllErrors(), r.Findings, r.Notes) {
		fmt.Fprintf(&b, "::%s ", strings.Replace(sarifLevel(f.Severity), "note", "notice", 1))
		if f.File != "" {
			fmt.Fprintf(&b, "file=%s,line=%d,", propertyEscaper.Replace(layout.Escape(f.File)), max(f.Line, 1))
		}
		fmt.Fprintf(&b, "title=%s::%s\n", strings.TrimSpace("minato "+string(f.Code)),
			dataEscaper.Replace(formatCIMessage(f)))
	}

	r.NotChecked = summarizeUnchecked(r.NotChecked, verboseHint)
	summary := strings.Join(summaryAndUncheckedLines(r), "\n")
	fmt.Fprintf(&b, "::notice title=minato::%s\n", dataEscaper.Replace(summary))
	_, err := io.WriteString(w, b.String())
	return err
}

// summaryAndUncheckedLines returns the lines of a report other than its findings: the summary, unused exceptions, and
// what was not checked.
func summaryAndUncheckedLines(r check.Report) []string {
	lines := []string{"checked " + strings.Join(summaryLines(r), "; ")}
	if len(r.UnusedIgnoreRules) > 0 {
		lines = append(lines, formatUnusedExceptions(r))
	}
	for _, text := range plural.CollapseSimilar(r.NotChecked) {
		lines = append(lines, "not checked: "+text)
	}
	for i, text := range lines {
		lines[i] = layout.Escape(text)
	}
	return lines
}

// The parts of SARIF 2.1.0 that a report needs.
type (
	sarifLog struct {
		Version string     `json:"version"`
		Runs    []sarifRun `json:"runs"`
	}
	sarifRun struct {
		Tool struct {
			Driver struct {
				Name    string      `json:"name"`
				Version string      `json:"version"`
				Rules   []sarifRule `json:"rules"`
			} `json:"driver"`
		} `json:"tool"`
		Invocations []sarifInvocation `json:"invocations"`
		Results     []sarifResult     `json:"results"`
	}
	sarifRule struct {
		ID    string    `json:"id"`
		Short sarifText `json:"shortDescription"`
		Full  sarifText `json:"fullDescription"`
		Help  sarifText `json:"help"`
	}
	sarifText struct {
		Text string `json:"text"`
	}
	sarifInvocation struct {
		ExecutionSuccessful bool          `json:"executionSuccessful"`
		Notifications       []sarifResult `json:"toolExecutionNotifications"`
	}
	sarifResult struct {
		RuleID    string          `json:"ruleId,omitempty"`
		Level     string          `json:"level"`
		Message   sarifText       `json:"message"`
		Locations []sarifLocation `json:"locations,omitempty"`
	}
	sarifLocation struct {
		Physical struct {
			Artifact struct {
				URI string `json:"uri"`
			} `json:"artifactLocation"`
			Region struct {
				StartLine int `json:"startLine"`
			} `json:"region"`
		} `json:"physicalLocation"`
	}
)

// WriteSARIF prints a report in the SARIF format, for code scanning tools. Ignored findings are omitted, because not
// all tools support suppressions.
func WriteSARIF(w io.Writer, r check.Report, version string) error {
	run := sarifRun{Results: []sarifResult{}}
	invocation := sarifInvocation{ExecutionSuccessful: true}
	driver := &run.Tool.Driver
	driver.Name = "minato"
	driver.Version = version
	driver.Rules = []sarifRule{}

	for _, f := range slices.Concat(r.AllErrors(), r.Findings, r.Notes) {
		result := newSARIFResult(sarifLevel(f.Severity), formatCIMessage(f))
		result.RuleID = string(f.Code)
		if f.Code == "" { // not a finding, but an error while running the check
			invocation.ExecutionSuccessful = false
			invocation.Notifications = append(invocation.Notifications, result)
			continue
		}

		if !slices.ContainsFunc(driver.Rules, func(r sarifRule) bool { return r.ID == result.RuleID }) {
			meaning := sarifText{f.Code.Doc().Meaning}
			driver.Rules = append(driver.Rules, sarifRule{ // GitHub requires Short, Full and Help
				ID:    result.RuleID,
				Short: meaning,
				Full:  meaning,
				Help:  sarifText{"To accept such a finding, pass --ignore " + result.RuleID + "=NAMESPACE/NAME."},
			})
		}

		var location sarifLocation // code scanning refuses a result without a file
		location.Physical.Artifact.URI = artifactURI(f)
		location.Physical.Region.StartLine = max(f.Line, 1)
		result.Locations = []sarifLocation{location}
		run.Results = append(run.Results, result)
	}

	for _, text := range summaryAndUncheckedLines(r) {
		invocation.Notifications = append(invocation.Notifications, newSARIFResult("note", text))
	}

	run.Invocations = []sarifInvocation{invocation}
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(sarifLog{Version: "2.1.0", Runs: []sarifRun{run}})
}

// newSARIFResult returns a result with the given text. It escapes anything that SARIF would read as a placeholder
// (§3.11.5) or as a link (§3.11.6).
func newSARIFResult(level, text string) sarifResult {
	result := sarifResult{Level: level}
	result.Message.Text = strings.NewReplacer("{", "{{", "}", "}}").Replace(text)
	if strings.Contains(text, "](") {
		result.Message.Text = strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`).Replace(result.Message.Text)
	}
	return result
}

// artifactURI returns the URI of a finding's file. Without a file, it builds a path from the object's kind and name.
func artifactURI(f check.Entry) string {
	u := url.URL{Path: cmp.Or(f.File, strings.Trim(f.Kind+"/"+f.Namespace+"/"+f.Name, "/"), "stdin")}
	hasDriveLetter := strings.Index(u.Path, ":/") == 1 // Windows
	if strings.HasPrefix(u.Path, "/") || hasDriveLetter {
		u.Scheme = "file"
		u.Path = "/" + strings.TrimPrefix(u.Path, "/")
	}
	return u.String()
}
