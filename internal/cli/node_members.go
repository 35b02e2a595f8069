package cli

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cluster/membership"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

func (o *options) addNodeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "add [NAME[=ADDRESS[,ADDRESS]]]",
		Short: "Add a node to the running cluster",
		Long: "The node gets the first free name, addresses and pod CIDR. A new minato process takes over the\n" +
			"cluster, as with `minato up --replace`; pods and Services continue.",
		Example: "  sudo minato node add\n  sudo minato node add edge=172.30.0.50",
		Args:    cobra.MaximumNArgs(1),
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, args []string) error {
			// Without an argument, the name stays empty, and WithNode chooses one.
			node, err := parseNode(strings.Join(args, ""))
			if err != nil {
				return client.UsageError(fmt.Errorf("invalid node %q: %w", args[0], err))
			}

			return o.changeMembership(c, func(cfg instance.Config, api membership.API) (instance.Config, string, error) {
				if cfg, node, err = cfg.WithNode(node); err != nil {
					return cfg, "", err
				}
				message := fmt.Sprintf("added %s at %s", node.Name, joinWithCommas(node.Addrs))
				return cfg, message, api.ValidateNewNode(c.Context(), node.Name, node.Addrs)
			})
		}),
	}
}

func (o *options) removeNodeCommand() *cobra.Command {
	var drainOpts membership.DrainOptions
	var grace time.Duration
	c := &cobra.Command{
		Use:   "remove NODE",
		Short: "Drain a node, and remove it from the running cluster",
		Long: "Evicts the node's pods as `kubectl drain` does, moves all traffic away as `minato node stop` does, and\n" +
			"deletes the node. It refuses a node with a persistent volume that no other node can use, even with --force.",
		Example: "  sudo minato node remove node3",
		Args:    cobra.ExactArgs(1),
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, args []string) error {
			if drainOpts.Timeout < 0 || grace < 0 {
				return client.UsageError(errors.New("--timeout and --grace must be 0 or a duration such as 30s"))
			}

			drainOpts.Node = args[0]
			drainOpts.Out = c.ErrOrStderr()
			return o.changeMembership(c, func(cfg instance.Config, api membership.API) (instance.Config, string, error) {
				cfg, err := cfg.WithoutNode(drainOpts.Node)
				drainOpts.RemainingNodes = cfg.NodeNames()
				if err == nil {
					err = o.drainNode(c.Context(), api, drainOpts, grace)
				}
				return cfg, "removed " + drainOpts.Node, err
			})
		}),
	}

	addGraceFlag(c, &grace)
	c.Flags().BoolVar(&drainOpts.Force, "force", false,
		"also delete pods with emptyDir volumes, pods without a controller, and static pods")
	c.Flags().DurationVar(&drainOpts.Timeout, "timeout", 2*time.Minute,
		"maximum time to wait for PodDisruptionBudgets and for pods to terminate; 0 waits forever")
	return c
}

// drainNode evicts a node's pods, and returns once the node no longer receives new connections.
func (o *options) drainNode(
	ctx context.Context, api membership.API, opts membership.DrainOptions, grace time.Duration,
) error {
	node, err := o.findNode(ctx, opts.Node)
	if err != nil {
		return err
	}

	// node.Condition names a simulated failure, if any. A paused node is still reachable; a stopped or killed one is not.
	paused := node.Condition == fleet.AgentPaused
	opts.NodeUnreachable = node.Condition != "" && !paused
	if err := api.Drain(ctx, opts); err != nil {
		return err
	}

	socket, err := o.Client()
	if err != nil {
		return err
	}
	// Stop the node, as `minato node stop` does, to move its traffic away. A paused node must be resumed first, because it
	// applies no changes.
	if paused {
		if _, err := socket.ChangeNode(ctx, "start", opts.Node, 0); err != nil {
			return err
		}
	}
	if !opts.NodeUnreachable {
		_, err := socket.ChangeNode(ctx, "stop", opts.Node, grace)
		return err
	}

	// Wait until a killed node is marked NotReady. Until then, other nodes avoid it only because it misses heartbeats, and
	// the minato process that takes over will not track the heartbeats of a removed node.
	for node.Ready && node.Condition != "" {
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
		if node, err = o.findNode(ctx, opts.Node); err != nil {
			return err
		}
	}
	return nil
}

// changeMembership adds or removes nodes of the running instance. prepare returns the configuration with the new set of
// nodes, and the message to print on success.
func (o *options) changeMembership(c *cobra.Command,
	prepare func(instance.Config, membership.API) (next instance.Config, successMessage string, err error)) error {
	inst, err := o.Instance()
	if err != nil {
		return err
	}
	if err := checkCanManage(inst); err != nil {
		return err
	}
	if !client.IsRunning(inst) {
		return controlsocket.ErrNotRunning
	}

	unlock, err := inst.LockNodes()
	if err != nil {
		return err
	}
	defer unlock()

	if err := awaitReadyForHandover(c.Context(), inst); err != nil {
		return err
	}

	current, _, err := inst.LoadConfig()
	if err != nil {
		return err
	}

	api, err := membership.Connect(inst.KubeconfigPath())
	if err != nil {
		return err
	}

	next, successMessage, err := prepare(current, api)
	if err != nil {
		return err
	}
	if err := restartWithNodes(c.Context(), inst, next, c.ErrOrStderr()); err != nil {
		return err
	}

	_, err = fmt.Fprintln(c.OutOrStdout(), successMessage)
	return err
}

// parseNode parses NAME or NAME=ADDRESS[,ADDRESS].
func parseNode(text string) (instance.Node, error) {
	name, addrs, hasAddrs := strings.Cut(text, "=")
	node := instance.Node{Name: name}
	if hasAddrs {
		if err := client.AppendList(&node.Addrs, addrs, netip.ParseAddr); err != nil {
			return node, fmt.Errorf("must be NAME or NAME=ADDRESS: %w", err)
		}
	}
	return node, nil
}

// changedNodesError returns the error for a --nodes or --node flag that differs from the nodes of an existing instance.
func changedNodesError(inst instance.Instance, old instance.Config) error {
	return fmt.Errorf("--nodes/--node cannot change after the first start, and the nodes are %s; omit the flag, and "+
		"then use `sudo minato node add%[2]s` or `sudo minato node remove NODE%[2]s`",
		strings.Join(old.NodeNames(), ", "), nameFlag(inst))
}
