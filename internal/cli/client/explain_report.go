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

// The formats that only `explain --all` has.
const outputSARIF, outputGitHub = "sarif", "github"

// checkInstance asks for JSON, so that the flags work with an instance of any release.
func (e *explainFlags) checkInstance(c *cobra.Command, o *Options) error {
	instance, err := o.Client()
	if err != nil {
		return err
	}

	var answer bytes.Buffer
	query := url.Values{"namespace": {e.scope(o.namespace())}, "output": {controlsocket.OutputJSON}}
	if _, err := instance.Get(c.Context(), "/check", query, &answer); err != nil {
		return err
	}

	r := check.Report{Namespace: query.Get("namespace")}
	if err := json.Unmarshal(answer.Bytes(), &r); err != nil {
		return fmt.Errorf("read the answer: %w", err)
	}
	return e.printReport(c, r)
}

func (e *explainFlags) printReport(c *cobra.Command, r check.Report) error {
	r.Ignore(e.exceptions)
	if !e.calls {
		r.Calls = nil
	}

	output := e.output
	text := e.screen.report
	switch output {
	case outputSARIF:
		output = controlsocket.OutputText
		text = func(w io.Writer, r check.Report) error {
			return printer.WriteSARIF(w, r, version.Release)
		}
	case outputGitHub:
		output = controlsocket.OutputText
		text = printer.WriteGitHub
	}
	return printAnswer(c.OutOrStdout(), output, r, text, r.ExitCode(e.strict))
}
