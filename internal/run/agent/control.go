package agent

import (
	"context"

	"minato/internal/run/podcontrol"
	"minato/internal/source"
)

// process is what the control socket can tell before the agent serves its node.
func (a *agent) process() podcontrol.Process {
	return podcontrol.Process{Jobs: a.Components.names(), Class: source.DefaultIngressClass, Ready: a.state.err,
		Refusals: &a.servers.Refusals}
}

// reportWaiting tells the control socket that the agent does not serve its node yet. Another agent may still do so.
func (a *agent) reportWaiting() { a.control.Set(a.process()) }

// reportServing lets the control socket read the node, until the agent ends or hands the node over.
func (a *agent) reportServing() {
	p, jobs := a.process(), a.Components.names()
	p.Node, p.Board, p.Leading, p.Controlled = a.services, a.board, &a.leading, a.ControllerDir != ""
	if a.Components.Proxy {
		p.Proxy = a.Proxy.Settings
	}
	if a.heartbeat != nil {
		members := a.members()
		p.Heartbeats = func() bool { return len(members()) > 0 }
	}
	a.Run("revisions", func(ctx context.Context) error { return a.board.Follow(ctx, a.builder) })
	a.control.Set(p)
	a.OnClose(func() { a.control.Set(podcontrol.Process{Jobs: jobs}) })
}
