package client

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"minato/internal/inspect/remote"
)

// validateBase rejects a --base that would be ignored. An empty one is usually an unset variable of a CI job.
func (e *explainFlags) validateBase(c *cobra.Command) error {
	switch {
	case !c.Flags().Changed("base"):
		return nil
	case e.base == "":
		return errors.New("--base takes the path of an older checkout, but is empty")
	case !e.checkAll || !e.files.hasInput():
		return errors.New("--base compares two checkouts, so it needs --all, and -f or -k")
	}
	return nil
}

// explainFromFiles runs explain on manifests instead of a cluster. It reads no kubeconfig, so that the result is the
// same on every machine.
func (e *explainFlags) explainFromFiles(c *cobra.Command) error {
	if e.target.Kubeconfig != "" || e.target.Context != "" {
		return UsageError(errors.New("-f reads no cluster, so it takes neither --kubeconfig nor --context"))
	}
	if e.probe.enabled {
		return UsageError(errors.New("--probe makes a real connection, so it needs a cluster and cannot be used with -f"))
	}

	input := e.files.buildInput(c, e.query.Namespace)
	if e.base != "" {
		report, err := remote.CompareFiles(c.Context(), input, e.base)
		if err != nil {
			return err
		}
		return e.printReport(c, report)
	}
	if e.checkAll {
		report, err := remote.CheckFiles(c.Context(), input)
		if err != nil {
			return err
		}
		return e.printReport(c, report)
	}

	result, readErrors, err := remote.ExplainFiles(c.Context(), input, e.query)
	manifestErr := manifestErrors(readErrors)
	if err != nil {
		return errors.Join(err, manifestErr)
	}

	// Report invalid manifests rather than the verdict's exit code, because the verdict ignores the invalid objects.
	printErr := printResult(c.OutOrStdout(), e.output, result, e.text.writeResult, result.ExitCode(e.strict))
	return cmp.Or(manifestErr, printErr)
}
