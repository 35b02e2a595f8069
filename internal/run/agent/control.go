package agent

import (
	"context"

	"minato/internal/run/podcontrol"
	"minato/internal/source"
)

// baseProcess returns the information that the control socket can report even before the agent serves its node.
func (a *agent) baseProcess() podcontrol.Process {
	return podcontrol.Process{
		Components:   a.Components.enabledNames(),
		IngressClass: source.DefaultIngressClass,
		CheckReady:   a.initialSync.checkComplete,
		APIDenials:   &a.servers.Errors,
	}
}

// reportWaiting tells the control socket that the agent does not serve its node yet. Another agent may still do so.
func (a *agent) reportWaiting() { a.control.SetProcess(a.baseProcess()) }

// reportServing exposes the node's state on the control socket until the agent stops or hands the node over.
func (a *agent) reportServing() {
	p := a.baseProcess()
	components := a.Components.enabledNames()
	p.Node = a.services
	p.Board = a.board
	p.IsLeader = &a.isLeader
	p.UsesController = a.ControllerDir != ""
	if a.Components.Proxy {
		p.Proxy = a.Proxy.Settings
	}
	if a.heartbeat != nil {
		members := a.newMemberLister()
		p.SendsHeartbeats = func() bool { return len(members()) > 0 }
	}

	a.Run("revisions", func(ctx context.Context) error { return a.board.Follow(ctx, a.builder) })
	a.control.SetProcess(p)
	a.OnClose(func() { a.control.SetProcess(podcontrol.Process{Components: components}) })
}
