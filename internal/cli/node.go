package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
)

func nodeCommand(o *options) *cobra.Command {
	c := &cobra.Command{Use: "node", Short: "List, add and remove nodes, run commands on them, or simulate failures"}
	c.AddCommand(
		o.addNodeCommand(),
		o.removeNodeCommand(),
		o.stopNodeCommand(),
		o.nodeStateCommand("kill", "Disconnect a node without warning, as if its cable was pulled", killNodeHelp),
		o.nodeStateCommand("pause-agent", "Freeze the Service layer of a node, as if it hung", pauseAgentHelp),
		o.nodeStateCommand("start", "Bring a node back after stop, kill or pause-agent", startNodeHelp),
		o.listNodesCommand(),
		&cobra.Command{
			Use:     "exec NODE -- COMMAND [ARG...]",
			Short:   "Run a command in the network namespace of a node",
			Example: "  sudo minato node exec node1 -- ip address",
			Args:    cobra.MinimumNArgs(2),
			RunE: func(c *cobra.Command, args []string) error {
				return o.execOnNode(c.Context(), args[0], args[1:])
			},
		},
		&cobra.Command{
			Use:     "shell NODE",
			Short:   "Open a shell in the network namespace of a node",
			Example: "  sudo minato node shell node1",
			Args:    cobra.ExactArgs(1),
			RunE: func(c *cobra.Command, args []string) error {
				shell := os.Getenv("SHELL")
				if shell == "" {
					shell = "/bin/sh"
				}
				return o.execOnNode(c.Context(), args[0], []string{shell})
			},
		},
	)
	return c
}

const (
	stopNodeHelp = "First the node becomes NotReady, its pods leave all endpoints, and other nodes take over its\n" +
		"LoadBalancer IPs. Open connections may finish within --grace. Then the node's interface goes down. Its\n" +
		"pods keep running without a network."
	killNodeHelp = "LoadBalancer IPs move to other nodes within a second. " +
		"Within 10 seconds the node becomes NotReady and\n" +
		"its pods leave all endpoints. The pods keep running without a network."
	pauseAgentHelp = "The node keeps forwarding packets and answering DNS with its last state, " +
		"but it applies no changes.\n" +
		"Other nodes take over its LoadBalancer IPs. The pods and the Node object do not change."
	startNodeHelp = "The node applies all changes that it has missed. " +
		"After a few seconds it can announce LoadBalancer IPs again."
)

// nodeStateCommand returns a command that changes the state of a node.
func (o *options) nodeStateCommand(verb, short, long string) *cobra.Command {
	return &cobra.Command{
		Use:     verb + " NODE",
		Short:   short,
		Long:    long,
		Args:    cobra.ExactArgs(1),
		Example: "  minato node " + verb + " node2",
		RunE: func(c *cobra.Command, args []string) error {
			return o.changeNodeState(c, verb, args[0], 0)
		},
	}
}

func addGraceFlag(c *cobra.Command, grace *time.Duration) {
	c.Flags().DurationVar(grace, "grace", time.Second, "time for open connections to finish")
}

func (o *options) stopNodeCommand() *cobra.Command {
	var grace time.Duration
	c := o.nodeStateCommand("stop", "Move all traffic away from a node, then disconnect it", stopNodeHelp)
	addGraceFlag(c, &grace)
	c.RunE = func(c *cobra.Command, args []string) error {
		return o.changeNodeState(c, "stop", args[0], grace)
	}
	return c
}

// changeNodeState asks the running instance to apply a change, such as "stop" or "kill", to a node, and prints the
// reply.
func (o *options) changeNodeState(c *cobra.Command, change, node string, grace time.Duration) error {
	socket, err := o.Client()
	if err != nil {
		return err
	}

	message, err := socket.ChangeNode(c.Context(), change, node, grace)
	if err != nil {
		return err
	}

	_, err = io.WriteString(c.OutOrStdout(), message)
	return err
}

func (o *options) listNodesCommand() *cobra.Command {
	var output string
	c := &cobra.Command{
		Use:     "list",
		Short:   "List the nodes",
		Example: "  minato node list\n  minato node list -o json",
		Args:    cobra.NoArgs,
		RunE:    func(c *cobra.Command, _ []string) error { return o.listNodes(c, output) },
	}
	client.AddOutputFlag(c, &output, controlsocket.OutputText, controlsocket.OutputJSON)
	return c
}

func (o *options) listNodes(c *cobra.Command, output string) error {
	nodes, err := o.fetchNodes(c.Context())
	if err != nil {
		return err
	}
	if output == controlsocket.OutputJSON {
		return json.NewEncoder(c.OutOrStdout()).Encode(nodes)
	}

	w := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "NAME\tADDRESS\tSTATUS\tNAMESPACE")
	for _, n := range nodes {
		status := "NotReady"
		if n.Ready {
			status = "Ready"
		}
		if n.Condition != "" {
			status += " (" + n.Condition + ")"
		}

		namespace := n.Netns
		if namespace == "" {
			namespace = "(host)"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", n.Name, n.Addr, status, namespace)
	}
	return w.Flush()
}

func (o *options) fetchNodes(ctx context.Context) ([]controlsocket.Node, error) {
	socket, err := o.Client()
	if err != nil {
		return nil, err
	}
	return socket.Nodes(ctx)
}

func (o *options) findNode(ctx context.Context, name string) (controlsocket.Node, error) {
	nodes, err := o.fetchNodes(ctx)
	if err != nil {
		return controlsocket.Node{}, err
	}

	var names []string
	for _, n := range nodes {
		if n.Name == name {
			return n, nil
		}
		names = append(names, n.Name)
	}
	return controlsocket.Node{}, fmt.Errorf("node %q does not exist; the nodes are %s", name, strings.Join(names, ", "))
}

// execOnNode replaces this process with a command that runs in a node's network namespace. The command then owns the
// terminal, receives signals directly, and determines the exit code.
func (o *options) execOnNode(ctx context.Context, name string, argv []string) error {
	if err := requireRoot(); err != nil {
		return err
	}

	node, err := o.findNode(ctx, name)
	if err != nil {
		return err
	}

	binary, err := exec.LookPath(argv[0])
	if err == nil {
		// Exec returns only on failure, so err is never nil below.
		err = netns.FromPath(node.Netns).Do(func() error { return syscall.Exec(binary, argv, os.Environ()) })
	}
	return fmt.Errorf("run %s on node %s: %w", argv[0], name, err)
}
