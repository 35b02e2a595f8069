package client

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/inspect/installed"
	"minato/internal/sys/controlsocket"
)

func showCommand(o *Options) *cobra.Command {
	var node, pod, output string
	var cluster Installation
	c := &cobra.Command{
		Use:   "show services|frontends|addresses|announcements|routes|nftables|connections|dns [NAMESPACE/NAME]",
		Short: "Show how Services are programmed on a node",
		Long: "With NAMESPACE/NAME or svc/NAME it shows only that Service.\n\n" +
			"    services       Services with their endpoints, as the API describes them\n" +
			"    frontends      addresses and ports at which the node accepts connections\n" +
			"    addresses      allocated LoadBalancer IPs\n" +
			"    announcements  the nodes that announce each LoadBalancer IP, and the BGP sessions\n" +
			"    routes         hosts and paths of Ingresses; listeners and rules of Gateways\n" +
			"    nftables       elements that the node should have in its kernel, and differences\n" +
			"    connections    connections that the kernel has counted\n" +
			"    dns            all DNS records",
		Example: "  minato show frontends\n  minato show dns default/web\n  minato show services -o json\n" +
			"  minato show nftables --node worker1 --context production",
		ValidArgs: []string{"services", "frontends", "addresses", "announcements", "routes", "nftables",
			"connections", "dns"},
		Args: cobra.RangeArgs(1, 2),
		RunE: func(c *cobra.Command, args []string) error {
			if !slices.Contains(c.ValidArgs, args[0]) {
				return unknownWordError(c, "view", args[0], similarWords(args[0], c.ValidArgs))
			}

			selector := strings.Join(args[1:], "")
			// In an ordinary cluster, ask one of minato's pods. Only they support --pod.
			if cluster.shouldQueryPods("pod") {
				q := controlsocket.Query{Node: node, Selector: selector, Output: output}
				return cluster.withCluster(func(in *installed.Cluster) (bool, error) {
					queriedPod, err := in.Show(c.Context(), args[0], pod, q, c.OutOrStdout())
					if err == nil && node == "" && pod == "" {
						fmt.Fprintf(c.ErrOrStderr(), "minato: this is the view of %s on %s; choose another with --node or --pod\n",
							queriedPod, queriedPod.Node)
					}
					return true, err
				})
			}

			// Otherwise, ask a `minato up` instance.
			if err := rejectClusterFlags(c, "pod"); err != nil {
				return err
			}

			q := url.Values{"node": {node}, "output": {output}, "selector": {selector}}
			return cluster.printResponse(c.Context(), "/show/"+url.PathEscape(args[0]), q, c.OutOrStdout())
		},
	}

	addNodeFlag(c, &node)
	c.Flags().StringVar(&pod, "pod", "", "in a cluster, the minato pod to query, such as one of another IngressClass")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}
