package client

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"github.com/spf13/cobra"

	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/version"
)

// Output formats that only `explain --all` supports.
const (
	outputSARIF    = "sarif"
	outputGitHub   = "github"
	outputMarkdown = "markdown"
)

// checkInstance runs `explain --all` against the running instance. It requests JSON and formats the report locally,
// because only the CLI knows --ignore and the formats for CI systems.
func (e *explainFlags) checkInstance(c *cobra.Command, o *Options) error {
	instance, err := o.Client()
	if err != nil {
		return err
	}

	var response bytes.Buffer
	query := url.Values{"namespace": {e.effectiveNamespace(o.instanceNamespace())}, "output": {controlsocket.OutputJSON}}
	if _, err := instance.Get(c.Context(), "/check", query, &response); err != nil {
		return err
	}

	report := check.Report{Namespace: query.Get("namespace")}
	if err := json.Unmarshal(response.Bytes(), &report); err != nil {
		return fmt.Errorf("read the answer: %w", err)
	}
	return e.printReport(c, report)
}

// printReport applies --ignore and --calls to report and prints it. It returns a non-zero exit code as an ExitError.
func (e *explainFlags) printReport(c *cobra.Command, report check.Report) error {
	report.Ignore(e.ignoredFindings)
	report.Redact()
	if !e.listCalls {
		report.Calls = nil
	}

	// printResult has no formats for CI systems. For these, select the text format and replace its write function.
	output := e.output
	writeText := e.text.writeReport
	switch output {
	case outputSARIF:
		output = controlsocket.OutputText
		writeText = func(w io.Writer, report check.Report) error {
			return printer.WriteSARIF(w, report, version.Release)
		}
	case outputGitHub:
		output = controlsocket.OutputText
		writeText = printer.WriteGitHub
	case outputMarkdown:
		output = controlsocket.OutputText
		writeText = printer.WriteMarkdown
	}
	return printResult(c.OutOrStdout(), output, report, writeText, report.ExitCode(e.strict))
}
