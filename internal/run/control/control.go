// Package control implements the control socket of an instance. It produces the output of `minato status`, `show`,
// `explain`, `flows` and `service`, and serves the dashboard.
package control

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/netip"

	"minato/internal/apply/status"
	"minato/internal/cluster/nodes"
	"minato/internal/gather/podlookup"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/flows/printer"
	"minato/internal/inspect/report"
	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/run/policies"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
)

// Config holds the parts of the instance that the handlers read from.
type Config struct {
	Instance          instance.Instance
	Settings          instance.Config
	Source            *source.Builder
	Board             *status.Board
	Fleet             *fleet.Fleet
	Network           *nodes.Network
	NodeLocalServices map[model.ServiceName]bool                  // served locally on every node, such as DNS
	NewPodLookup      func(ctx context.Context) *podlookup.Lookup // returns a pod lookup for one request
	Policies          *policies.Enforcer
	Log               *slog.Logger
}

type control struct{ Config }

// NewBackend returns the handlers for the control socket. The caller adds the handlers for images, backups and pausing
// pods.
func NewBackend(cfg Config) controlsocket.Backend {
	c := control{cfg}
	return controlsocket.Backend{
		Status:       c.handleStatus,
		Nodes:        c.listNodes,
		ChangeNode:   cfg.Fleet.ChangeNode,
		Show:         c.handleShow,
		Diff:         c.handleDiff,
		Flows:        c.handleFlows,
		Observed:     c.handleObserved,
		Check:        c.handleCheck,
		Probe:        c.handleProbe,
		Explain:      c.handleExplain,
		ServiceURLs:  c.listServiceURLs,
		ServiceNames: c.listServiceNames,
		Dashboard:    c.dashboardHandler(),
	}
}

func (c control) listNodes(context.Context) ([]controlsocket.Node, error) {
	snapshot := c.Source.Current()
	var result []controlsocket.Node
	for _, n := range c.Fleet.Nodes {
		apiNode := snapshot.NodeByName(n.Name)
		result = append(result, controlsocket.Node{
			Name:      n.Name,
			Addr:      n.Addrs[0].String(),
			Netns:     n.Netns,
			Ready:     apiNode != nil && apiNode.Ready,
			Condition: n.Condition(),
		})
	}
	return result, nil
}

// handleShow prints how Services are programmed on a node.
func (c control) handleShow(_ context.Context, view string, q controlsocket.Query, w io.Writer) error {
	n, err := c.Fleet.LookupNode(q.Node)
	if err != nil {
		return err
	}
	return n.Services.WriteView(w, view, q)
}

// handleDiff compares the kernel state of one node, or of all nodes, with the plan. The exit code is 1 if they differ.
func (c control) handleDiff(ctx context.Context, q controlsocket.Query, w io.Writer) (exit int, err error) {
	differences := []report.Difference{}
	for _, n := range c.Fleet.Nodes {
		if q.Node != "" && q.Node != n.Name {
			continue
		}
		texts, err := n.Services.Diff(ctx)
		if err != nil {
			return 0, fmt.Errorf("read the kernel of node %s: %w", n.Name, err)
		}
		for _, d := range texts {
			differences = append(differences, report.Difference{Node: n.Name, Text: d})
		}
	}

	for node, text := range c.Policies.Diff() {
		if q.Node == "" || q.Node == node {
			differences = append(differences, report.Difference{Node: node, Text: text})
		}
	}

	if len(differences) > 0 {
		exit = 1
	}
	return exit, report.WriteDifferences(w, q.Output, differences)
}

// observe returns what the HTTP proxies and DNS servers of all nodes have recently seen.
func (c control) observe(ctx context.Context) (observed.Reports, error) {
	return c.observeNodes(""), ctx.Err()
}

// observeNodes returns the report of one node, or those of all nodes if only is empty.
func (c control) observeNodes(only string) (result observed.Reports) {
	for _, n := range c.Fleet.Nodes {
		if only == "" || only == n.Name {
			result.Reports = append(result.Reports, n.Services.Observe())
		}
	}
	return result
}

// handleObserved writes the nodes' reports as a JSON array.
func (c control) handleObserved(ctx context.Context, w io.Writer) error {
	result, err := c.observe(ctx)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(result.Reports)
}

// handleFlows prints the connections to Services. Client pod names are looked up once, when the request starts.
func (c control) handleFlows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	filter, err := show.ResolveService(c.Source.Current(), q)
	if err != nil {
		return err
	}

	cfg := printer.Config{
		Snapshot:          c.Source.Current,
		NodeLocalServices: c.NodeLocalServices,
		ServiceFilter:     filter,
		Terminal:          printer.TerminalOf(q),
		Output:            q.Output,
		Watch:             q.Watch,
		PodNames:          map[netip.Addr]string{},
		Denials:           c.Policies.Denials,
		PolicyMode:        c.Settings.NetworkPolicyMode,
		Observe:           func() observed.Reports { return c.observeNodes(q.Node) },
	}
	if q.Node != "" {
		if _, err := c.Fleet.LookupNode(q.Node); err != nil {
			return err
		}
	}

	for _, n := range c.Fleet.Nodes {
		if q.Node == "" || q.Node == n.Name {
			cfg.Nodes = append(cfg.Nodes, n.Services)
		}
	}

	pods := c.NewPodLookup(ctx)
	allPods := pods.PodsInNamespace("")
	cfg.Workloads = flows.WorkloadsByAddr(allPods)
	for _, pod := range allPods {
		if !pod.HostNetwork {
			cfg.PodNames[pod.Addr] = pod.Namespace + "/" + pod.Name
		}
	}

	if err := pods.Err(); err != nil {
		return err
	}
	return printer.Print(ctx, w, cfg)
}
