// Package control answers the questions that come through the control socket: what `minato status`, `show`, `explain`,
// `flows` and `service` print, and the dashboard.
package control

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"

	"minato/internal/apply/status"
	"minato/internal/cluster/nodes"
	"minato/internal/gather/podlookup"
	"minato/internal/inspect/flows/printer"
	"minato/internal/inspect/report"
	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/run/policies"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
)

// Config is what the answers are made of.
type Config struct {
	Instance         instance.Instance
	Settings         instance.Config
	Source           *source.Builder
	Board            *status.Board
	Fleet            *fleet.Fleet
	Network          *nodes.Network
	ExcludedServices map[model.ServiceName]bool                  // Services that the nodes answer by themselves
	Pods             func(ctx context.Context) *podlookup.Lookup // asks the API, for one question
	Policies         *policies.Enforcer
	Log              *slog.Logger
}

type control struct{ Config }

// NewBackend returns the answers. Images, Load and Backup are left to the caller.
func NewBackend(cfg Config) controlsocket.Backend {
	c := control{cfg}
	return controlsocket.Backend{
		Status:       c.status,
		Nodes:        c.nodes,
		ChangeNode:   cfg.Fleet.ChangeNode,
		Show:         c.show,
		Diff:         c.diff,
		Flows:        c.flows,
		Check:        c.check,
		Probe:        c.probe,
		Explain:      c.explain,
		ServiceURLs:  c.service,
		ServiceNames: c.services,
		Dashboard:    c.page(),
	}
}

// nodes lists the nodes of the instance.
func (c control) nodes(context.Context) ([]controlsocket.Node, error) {
	snapshot := c.Source.Current()
	var all []controlsocket.Node
	for _, n := range c.Fleet.Nodes {
		api := snapshot.NodeByName(n.Name)
		all = append(all, controlsocket.Node{
			Name:      n.Name,
			Addr:      n.Addrs[0].String(),
			Netns:     n.Netns,
			Ready:     api != nil && api.Ready,
			Condition: n.Condition(),
		})
	}
	return all, nil
}

// show prints how Services are programmed on a node.
func (c control) show(_ context.Context, view string, q controlsocket.Query, w io.Writer) error {
	n, err := c.Fleet.LookupNode(q.Node)
	if err != nil {
		return err
	}
	return n.Services.WriteView(w, view, q)
}

// diff compares the kernel of one node, or of all, with the plan.
func (c control) diff(ctx context.Context, q controlsocket.Query, w io.Writer) (exit int, err error) {
	all := []report.Difference{}
	for _, n := range c.Fleet.Nodes {
		if q.Node != "" && q.Node != n.Name {
			continue
		}
		found, err := n.Services.Diff(ctx)
		if err != nil {
			return 0, fmt.Errorf("read the kernel of node %s: %w", n.Name, err)
		}
		for _, d := range found {
			all = append(all, report.Difference{Node: n.Name, Text: d})
		}
	}

	for node, text := range c.Policies.Diff() {
		if q.Node == "" || q.Node == node {
			all = append(all, report.Difference{Node: node, Text: text})
		}
	}

	if len(all) > 0 {
		exit = 1
	}
	return exit, report.WriteDifferences(w, q.Output, all)
}

// flows prints the connections of Services. The names of client pods are those at the start.
func (c control) flows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	only, err := show.ResolveService(c.Source.Current(), q)
	if err != nil {
		return err
	}

	cfg := printer.Config{
		Snapshot:          c.Source.Current,
		NodeLocalServices: c.ExcludedServices,
		ServiceFilter:     only,
		Output:            q.Output,
		Watch:             q.Watch,
		PodNames:          map[netip.Addr]string{},
		Denials:           c.Policies.Denials,
		PolicyMode:        c.Settings.NetworkPolicy,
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

	pods := c.Pods(ctx)
	for _, pod := range pods.PodsInNamespace("") {
		if !pod.HostNetwork {
			cfg.PodNames[pod.Addr] = pod.Namespace + "/" + pod.Name
		}
	}

	if err := pods.Err(); err != nil {
		return err
	}
	return printer.Print(ctx, w, cfg)
}
