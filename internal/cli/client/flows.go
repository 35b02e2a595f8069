package client

import (
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/sys/controlsocket"
)

func flowsCommand(o *Options) *cobra.Command {
	var node, namespace, output string
	var watch, l7 bool
	var cluster Installation
	var text textOutput
	c := &cobra.Command{
		Use:   "flows [svc/NAME|NAMESPACE/NAME]",
		Short: "Show live connections to Services, and why they go to their backends",
		Long: "Reads the connection tracking table of every node, and prints one row for each client workload, Service\n" +
			"and outcome, failures first. This summary also counts the recent HTTP requests of Ingresses and routes, and\n" +
			"the DNS lookups of Services that do not exist.\n\n" +
			"With -v or --watch, it lists single connections: LEFT is how long the kernel remembers the connection\n" +
			"without another packet, and REASON says why it goes to its backend. With -o json, each line is one JSON\n" +
			"object.",
		Example: "  minato flows svc/nginx\n  minato flows --watch -o json\n  minato flows --l7 -o json\n" +
			"  minato flows svc/nginx --context production",
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			if l7 && watch {
				return UsageError(errors.New("--l7 lists counts, which --watch cannot follow; use only one of them"))
			}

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
					L7:            l7,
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
			if l7 {
				q.Set("l7", "true")
			}
			return cluster.printResponse(c.Context(), "/flows", q, c.OutOrStdout())
		},
	}

	c.Flags().StringVar(&node, "node", "", "show only this node (default: all nodes)")
	c.Flags().StringVarP(&namespace, "namespace", "n", "",
		"namespace of svc/NAME (default \"default\"); without a Service, the text has only the traffic to it, "+
			"and from it unless you watch")
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running, and print connections as they open and close")
	c.Flags().BoolVar(&l7, "l7", false,
		"also list HTTP requests and failed DNS names with -v and in JSON; not with --watch")
	text.addVerboseFlag(c, "list single connections instead of a summary")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
