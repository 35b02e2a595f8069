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
	c := &cobra.Command{
		Use:   "flows [svc/NAME|NAMESPACE/NAME]",
		Short: "Show live connections to Services, and why they go to their backends",
		Long: "Reads the connection tracking table of every node. " +
			"LEFT is how long the kernel remembers the connection without\n" +
			"another packet. REASON says why the connection goes to its backend. With -o json, each line is one JSON object.",
		Example: "  minato flows svc/nginx\n  minato flows --watch -o json\n  minato flows svc/nginx --context production",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			selector := strings.Join(args, "")
			if cluster.shouldQueryPods() {
				q := controlsocket.Query{Node: node, Namespace: namespace, Selector: selector, Output: output, Watch: watch}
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
			if watch {
				q.Set("watch", "true")
			}
			return cluster.printResponse(c.Context(), "/flows", q, c.OutOrStdout())
		},
	}

	c.Flags().StringVar(&node, "node", "", "show only this node (default: all nodes)")
	c.Flags().StringVarP(&namespace, "namespace", "n", "", "namespace of svc/NAME (default \"default\")")
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running, and print connections as they open and close")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
