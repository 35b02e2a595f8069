package client

import (
	"net/url"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/sys/controlsocket"
)

func statusCommand(o *Options) *cobra.Command {
	var node, output string
	var cluster Installation
	var watch bool
	var text textOutput
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the state of every component on every node",
		Args:  cobra.NoArgs,
		Long: "Prints a summary with the problems first. With -v, it prints the full tables.\n" +
			"Every change to a Service creates a new revision. APPLIED is the last revision that a component has applied,\n" +
			"LAG is how many revisions it is behind and for how long, and SINCE is the age of its state.\n" +
			"Exit code 0: healthy; 1: a component fails or has been behind for more than 10 s, a node is stopped or\n" +
			"unreachable, or an object is ignored (set aside). A BGP session that is down is only a warning.\n" +
			"With --kubeconfig or --context, it shows minato's pods in that cluster with their versions and leaders,\n" +
			"what serves each component, and which node announces each LoadBalancer IP. It also fails if a required\n" +
			"component is down.",
		Example: "  minato status\n  minato status --watch\n  minato status -o json\n  minato status --context production",
		RunE: func(c *cobra.Command, _ []string) error {
			text.adaptToTerminal(c, output)
			out := c.OutOrStdout()
			// In an ordinary cluster, ask minato's pods. Only they support --node.
			if cluster.shouldQueryPods("node") {
				query := controlsocket.Query{
					Node:          node,
					Output:        output,
					Watch:         watch,
					TerminalWidth: text.Width,
					Verbose:       text.Verbose,
				}
				return cluster.withCluster(func(in *installed.Cluster) (bool, error) {
					return in.WriteStatus(c.Context(), query, out)
				})
			}

			// Otherwise, ask a `minato up` instance.
			if err := rejectClusterFlags(c, "node"); err != nil {
				return err
			}

			q := url.Values{"output": {output}}
			text.addToQuery(q)
			if watch {
				q.Set("watch", "true")
			}
			return cluster.printResponse(c.Context(), "/status", q, out)
		},
	}

	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running, and print the status again after every change")
	c.Flags().StringVar(&node, "node", "", "in a cluster, query only the pods on this node")
	text.addVerboseFlag(c, "show the full tables instead of a summary")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
