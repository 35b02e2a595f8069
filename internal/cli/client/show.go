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
	var node, namespace, pod, output string
	var text textOutput
	var cluster Installation
	c := &cobra.Command{
		Use:   "show services|frontends|addresses|announcements|routes|nftables|connections|dns [NAMESPACE/NAME]",
		Short: "Show how Services are programmed on a node",
		Long: "With NAMESPACE/NAME or svc/NAME it shows only that Service.\n\n" +
			"    services       Services with their endpoints, as the API describes them (short: svc)\n" +
			"    frontends      addresses and ports at which the node accepts connections\n" +
			"    addresses      allocated LoadBalancer IPs\n" +
			"    announcements  the nodes that announce each LoadBalancer IP, and the BGP sessions\n" +
			"    routes         hosts and paths of Ingresses; listeners and rules of Gateways\n" +
			"    nftables       elements that the node should have in its kernel, and differences\n" +
			"    connections    connections that one node's kernel has counted\n" +
			"    dns            all DNS records",
		Example: "  minato show frontends\n  minato show dns default/web\n  minato show svc -n shop -o json\n" +
			"  minato show nftables --node worker1 --context production",
		ValidArgs: []string{"services", "frontends", "addresses", "announcements", "routes", "nftables",
			"connections", "dns"},
		Args: cobra.RangeArgs(1, 2),
		RunE: func(c *cobra.Command, args []string) error {
			view, selector := parseShowArgs(args)
			if !slices.Contains(c.ValidArgs, view) {
				return unknownWordError(c, "view", args[0], similarWords(args[0], c.ValidArgs))
			}

			text.adaptToTerminal(c, output)
			q := controlsocket.Query{
				Node:          node,
				Namespace:     namespace,
				Selector:      selector,
				Output:        output,
				TerminalWidth: text.Width,
				Verbose:       text.Verbose,
			}
			if selector == "" && namespace != "" {
				q.SelectNamespace(namespace)
			}

			// In an ordinary cluster, ask one of minato's pods. Only they support --pod.
			if cluster.shouldQueryPods("pod") {
				return cluster.withCluster(func(in *installed.Cluster) (bool, error) {
					queriedPod, err := in.Show(c.Context(), view, pod, q, c.OutOrStdout())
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

			client, err := cluster.instanceClient()
			if err != nil {
				return err
			}
			return showInstanceView(c, client, view, q)
		},
	}

	addNodeFlag(c, &node)
	c.Flags().StringVarP(&namespace, "namespace", "n", "",
		"show only this namespace (default: all namespaces, and \"default\" for svc/NAME)")
	c.Flags().StringVar(&pod, "pod", "", "in a cluster, the minato pod to query, such as one of another IngressClass")
	text.addVerboseFlag(c, "print the full text instead of a table")
	o.AddInstallationFlags(c, &cluster)
	addDefaultOutputFlag(c, &output)
	return c
}

// parseShowArgs returns the view and the selector. It also accepts kubectl's spellings: svc, service and svc/NAME.
func parseShowArgs(args []string) (view, selector string) {
	kind, name, _ := strings.Cut(args[0], "/")
	isService := kind == "svc" || kind == "service" || kind == "services"
	switch {
	case isService && len(args) == 1:
		return "services", name
	case isService && name == "":
		return "services", args[1]
	}
	return args[0], strings.Join(args[1:], "")
}

// showInstanceView prints a view of a `minato up` instance. Each node counts only its own connections, so for that view
// it chooses the node itself, and names it.
func showInstanceView(c *cobra.Command, client *controlsocket.Client, view string, q controlsocket.Query) error {
	var nodes []controlsocket.Node
	if view == "connections" && q.Node == "" {
		var err error
		nodes, err = client.Nodes(c.Context())
		if err != nil {
			return err
		}
	}

	if len(nodes) > 1 {
		firstHealthy := slices.IndexFunc(nodes, func(n controlsocket.Node) bool { return n.Condition == "" })
		q.Node = nodes[max(firstHealthy, 0)].Name
	}

	err := copyResponse(c.Context(), client, "/show/"+url.PathEscape(view), q.ShowParams(), c.OutOrStdout())
	if err == nil && len(nodes) > 1 {
		fmt.Fprintf(c.ErrOrStderr(), "minato: these are only the connections of %s; choose another node with --node\n",
			q.Node)
	}
	return err
}
