package client

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"minato/internal/inspect/remote"
)

// explainFromFiles answers from manifests. It reads no kubeconfig, so that the answer is the same on every machine.
func (e *explainFlags) explainFromFiles(c *cobra.Command) error {
	if e.target.Kubeconfig+e.target.Context != "" {
		return UsageError(errors.New("-f reads no cluster, so it takes neither --kubeconfig nor --context"))
	}
	if e.probe.enabled {
		return UsageError(errors.New("--probe makes a real connection, so it needs a cluster and cannot be used with -f"))
	}

	in := e.files.buildInput(c, e.query.Namespace)
	if e.all {
		r, err := remote.CheckFiles(c.Context(), in)
		if err != nil {
			return err
		}
		return e.printReport(c, r)
	}

	r, readErrors, err := remote.ExplainFiles(c.Context(), in, e.query)
	if err != nil {
		return errors.Join(err, manifestErrors(readErrors))
	}

	// An object with an error is missing from the answer, so the error decides the exit code.
	return cmp.Or(manifestErrors(readErrors),
		printResult(c.OutOrStdout(), e.output, r, e.text.writeResult, r.ExitCode(e.strict)))
}
