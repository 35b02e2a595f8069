package client

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/sys/controlsocket"
)

func flowsCommand(o *Options) *cobra.Command {
	var node, namespace, output string
	var watch bool
	var cluster Installation
	var text textOutput
	c := &cobra.Command{
		Use:   "flows [svc/NAME|NAMESPACE/NAME]",
		Short: "Show live connections to Services, and why they go to their backends",
		Long: "Reads the connection tracking table of every node. On a terminal, it prints one row for each client\n" +
			"workload, Service and outcome, failures first. With -v or --watch, and in a pipe, it lists single connections:\n" +
			"LEFT is how long the kernel remembers the connection without another packet, and REASON says why it goes to\n" +
			"its backend. With -o json, each line is one JSON object.",
		Example: "  minato flows svc/nginx\n  minato flows --watch -o json\n  minato flows svc/nginx --context production",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			selector := strings.Join(args, "")
			text.adaptToTerminal(c, output)
			if cluster.shouldQueryPods() {
				q := controlsocket.Query{
					Node:          node,
					Namespace:     namespace,
					Selector:      selector,
					Output:        output,
					Watch:         watch,
					TerminalWidth: text.Width,
					Verbose:       text.Verbose,
				}
				warn := func(lost error) { fmt.Fprintln(c.ErrOrStderr(), "minato:", lost) }
				return cluster.withCluster(func(in *installed.Cluster) (bool, error) {
					return true, in.Flows(c.Context(), q, c.OutOrStdout(), warn)
				})
			}

			// There are no minato pods to ask, so ask a `minato up` instance.
			if err := rejectClusterFlags(c); err != nil {
				return err
			}

			q := url.Values{"node": {node}, "namespace": {namespace}, "output": {output}, "selector": {selector}}
			text.addToQuery(q)
			if watch {
				q.Set("watch", "true")
			}
			return cluster.printResponse(c.Context(), "/flows", q, c.OutOrStdout())
		},
	}

	c.Flags().StringVar(&node, "node", "", "show only this node (default: all nodes)")
	c.Flags().StringVarP(&namespace, "namespace", "n", "",
		"namespace of svc/NAME (default \"default\"); without a Service, summarize only this namespace")
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running, and print connections as they open and close")
	text.addVerboseFlag(c, "on a terminal, list single connections instead of a summary")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
