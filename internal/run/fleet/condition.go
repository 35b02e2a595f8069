package fleet

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/busy"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

// condition is the state that a `minato node` command has put a node in. It is saved across restarts.
type condition string

const (
	conditionRunning condition = ""
	conditionStopped condition = "stopped" // taken offline gracefully, after traffic has moved to other nodes
	conditionKilled  condition = "killed"  // taken offline without warning, as in a crash
	conditionPaused  condition = "paused"  // its agent applies no changes and sends nothing to other nodes
)

// conditionsByCommand maps the commands of `minato node` to the condition that they lead to.
var conditionsByCommand = map[string]condition{
	"stop":        conditionStopped,
	"kill":        conditionKilled,
	"pause-agent": conditionPaused,
	"start":       conditionRunning,
}

// nodeChangeTimeout is how long a `minato node` command may take until all nodes have applied its effect.
const nodeChangeTimeout = 30 * time.Second

func (c condition) isLinkUp() bool { return c == conditionRunning || c == conditionPaused }

// IsLinkUp reports whether a node in the saved condition c, such as "stopped", has its network link up.
func IsLinkUp(c string) bool { return condition(c).isLinkUp() }

// describeChange tells the user that a node has entered condition c, and how to undo that.
func describeChange(node string, c condition) string {
	switch c {
	case conditionRunning:
		return node + " is running again"
	case conditionPaused:
		return fmt.Sprintf("paused the agent of %s; resume it with `minato node start %[1]s`", node)
	}
	return fmt.Sprintf("%s %s; bring it back with `minato node start %[2]s`", c, node)
}

// ChangeNode runs a `minato node` command and returns a message for the user. grace is how long open connections may
// continue before a node stops.
func (f *Fleet) ChangeNode(ctx context.Context, command, name string, grace time.Duration) (string, error) {
	n, err := f.LookupNode(name)
	if err != nil {
		return "", err
	}

	to, known := conditionsByCommand[command]
	if !known {
		return "", fmt.Errorf("unknown command %q; use stop, kill, pause-agent or start: %w",
			command, controlsocket.ErrNotFound)
	}

	f.nodeChangeMu.Lock()
	defer f.nodeChangeMu.Unlock()

	from := n.currentCondition()
	switch {
	case from == to && to == conditionRunning:
		return "", fmt.Errorf("node %s is already running", name)
	case from != conditionRunning && to != conditionRunning:
		return "", fmt.Errorf("node %s is already %s; bring it back first with `minato node start %s`", name, from, name)
	case !f.cfg.HostHeartbeatAddr.IsValid() && !to.isLinkUp(): // with --host, the node's link cannot be taken down
		return "", fmt.Errorf("node %s is this machine itself; stop the cluster with `minato down` instead", name)
	}

	ctx, cancel := busy.WithTimeout(ctx, nodeChangeTimeout+grace, os.Getpid())
	defer cancel()

	switch to {
	case conditionStopped:
		err = f.stopNode(ctx, n, grace)
	case conditionRunning:
		err = f.startNode(ctx, n)
	default:
		err = f.applyCondition(ctx, n, to)
	}
	if err != nil {
		return "", err
	}
	return describeChange(name, to) + "\n", nil
}

// SaveConditions saves the conditions of the current nodes, dropping the entries of removed nodes.
func (f *Fleet) SaveConditions() error {
	f.nodeChangeMu.Lock()
	defer f.nodeChangeMu.Unlock()
	return f.cfg.SaveConditions(f.conditionsByName())
}

func (f *Fleet) conditionsByName() map[string]string {
	conditions := map[string]string{}
	for _, n := range f.Nodes {
		conditions[n.Name] = string(n.currentCondition())
	}
	return conditions
}

// applyCondition saves a node's new condition, and then applies it, including the link state.
func (f *Fleet) applyCondition(ctx context.Context, n *Node, c condition) error {
	conditions := f.conditionsByName()
	conditions[n.Name] = string(c)
	if err := f.cfg.SaveConditions(conditions); err != nil {
		return err
	}

	previous := n.setCondition(c)
	if previous.isLinkUp() != c.isLinkUp() {
		return f.cfg.SetLinkUp(ctx, n.Name, c.isLinkUp())
	}
	return nil
}

// stopNode stops a node gracefully: it moves traffic to other nodes, lets open connections continue for grace, and then
// takes the node's link down. If a step fails, the node goes back into service.
func (f *Fleet) stopNode(ctx context.Context, n *Node, grace time.Duration) error {
	// Report the node and its pods as not ready, and wait until every node has applied that.
	n.Kubelet.SetShuttingDown(true)
	s, err := f.awaitSnapshot(ctx, "its pods are still endpoints", func(s *model.Snapshot) bool {
		return !mayReceiveTraffic(s, n.Name)
	})
	if err == nil {
		err = f.awaitRevision(ctx, s)
	}
	if err == nil {
		n.Services.SetLeaving(true) // withdraws the node's BGP routes
		err = wake.Sleep(ctx, grace)
	}

	if err != nil {
		n.Services.SetLeaving(false)
		n.Kubelet.SetShuttingDown(false)
		return fmt.Errorf("node %s did not stop: %w; to stop it at once, use `minato node kill %s`", n.Name, err, n.Name)
	}
	return f.applyCondition(ctx, n, conditionStopped)
}

// mayReceiveTraffic reports whether a node is still Ready or still has a ready endpoint. It ignores Services without a
// selector or with publishNotReadyAddresses, whose endpoints never become unready.
func mayReceiveTraffic(s *model.Snapshot, node string) bool {
	if n := s.NodeByName(node); n != nil && n.Ready {
		return true
	}

	for svc := range s.Services() {
		if svc.Selector == "" || svc.PublishNotReady {
			continue
		}
		for b := range svc.AllBackends() {
			if b.NodeName == node && b.Ready {
				return true
			}
		}
	}
	return false
}

// startNode brings a node back, and waits until it has caught up.
func (f *Fleet) startNode(ctx context.Context, n *Node) error {
	n.Kubelet.SetShuttingDown(false)
	if err := f.applyCondition(ctx, n, conditionRunning); err != nil {
		return err
	}

	n.Services.SetLeaving(false)
	changed, cancel := n.View.Subscribe()
	defer cancel()

	for !f.isReady(n) || n.View.IsFrozen() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("node %s is started, but not Ready yet (see `minato status`): %w", n.Name, context.Cause(ctx))
		case <-changed:
		}
	}
	return f.awaitRevision(ctx, f.source.Current())
}

func (n *Node) currentCondition() condition {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.condition
}

// setCondition mutes, freezes or resumes the node as c requires, and returns the previous condition. The caller must
// take the node's link up or down.
func (n *Node) setCondition(c condition) (before condition) {
	n.mu.Lock()
	defer n.mu.Unlock()

	before = n.condition
	n.condition = c
	n.conditionSetAt = time.Now()
	// After a pause, apply no updates until heartbeats arrive, because other nodes may have taken over this node's IPs.
	n.isResumingFromPause = before == conditionPaused && n.Heartbeat != nil
	n.Services.SetMuted(c == conditionPaused)
	if n.Heartbeat != nil {
		n.Heartbeat.SetPaused(c == conditionPaused)
	}
	n.updateConnectivity()
	return before
}

// AgentPaused is the value of Node.Condition for a paused agent. Unlike a stopped, killed or partitioned node, such a
// node can still reach the API server.
const AgentPaused = "agent paused"

// Condition describes the node's abnormal state, such as "stopped". It returns "" for a healthy node.
func (n *Node) Condition() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.condition == conditionPaused:
		return AgentPaused
	case n.condition == conditionRunning && n.isHostUnreachable:
		return "cut off"
	}
	return string(n.condition)
}

// ReportDoubt calls warn when the node has lost the heartbeats of the others, unless a command has caused its failure.
// It returns nil when ctx is canceled.
func (n *Node) ReportDoubt(ctx context.Context, warn func(node, reason, text string)) error {
	return n.View.WatchDoubt(ctx, func() {
		n.mu.Lock()
		defer n.mu.Unlock()

		if n.condition == conditionRunning && time.Since(n.conditionSetAt) > source.LastingDoubt {
			n.hasReportedDoubt = true
			warn(n.Name, report.DoubtReason, report.DoubtWarning(n.Name))
		}
	})
}

func (n *Node) isInReportedDoubt() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hasReportedDoubt
}

// DescribeConditions returns one line of text for each node in an abnormal state.
func (f *Fleet) DescribeConditions() string {
	var b strings.Builder
	for _, n := range f.Nodes {
		text := n.Condition()
		switch {
		case n.currentCondition() != conditionRunning:
			fmt.Fprintf(&b, "\n%s: %s; it receives no updates until `minato node start %s`", n.Name, text, n.Name)
		case text != "":
			fmt.Fprintf(&b, "\n%s: %s; it cannot reach the host at UDP port %d, and receives no updates",
				n.Name, text, model.HeartbeatPort)
		case n.isInReportedDoubt():
			fmt.Fprintf(&b, "\n%s", report.DoubtWarning(n.Name))
		}
	}
	if b.Len() > 0 {
		b.WriteByte('\n')
	}
	return b.String()
}
