package client

import (
	"net/url"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/sys/controlsocket"
)

func diffCommand(o *Options) *cobra.Command {
	var node, output string
	var cluster Installation
	c := &cobra.Command{
		Use:   "diff",
		Short: "Compare the rules in the kernel with the expected ones",
		Long: "Prints every difference, and nothing if there is none. Exit code 0: equal; 1: different, or a node is " +
			"unreachable.",
		Example: "  minato diff\n  minato diff --node node1 -o json\n  minato diff --context production",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if cluster.shouldQueryPods() {
				return cluster.withCluster(func(in *installed.Cluster) (bool, error) {
					return in.Diff(c.Context(), controlsocket.Query{Node: node, Output: output}, c.OutOrStdout())
				})
			}

			// There are no minato pods to ask, so ask a `minato up` instance.
			if err := rejectClusterFlags(c); err != nil {
				return err
			}

			query := url.Values{"node": {node}, "output": {output}}
			return cluster.printResponse(c.Context(), "/diff", query, c.OutOrStdout())
		},
	}

	addNodeFlag(c, &node)
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
