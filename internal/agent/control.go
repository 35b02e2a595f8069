package agent

import (
	"context"

	"minato/internal/agent/podcontrol"
	"minato/internal/model"
)

// baseProcessState returns the information that the control socket can report even before the agent serves its node.
func (a *agent) baseProcessState() podcontrol.Process {
	return podcontrol.Process{
		Components:   a.Components.enabledNames(),
		IngressClass: model.DefaultIngressClass,
		CheckReady:   a.initialSync.checkComplete,
		APIErrors:    &a.apiServers.Errors,
	}
}

// reportWaiting makes the control socket report that this agent is not serving its node yet.
func (a *agent) reportWaiting() { a.controlServer.SetProcess(a.baseProcessState()) }

// reportServing exposes the node's state on the control socket until the agent stops or hands the node over.
func (a *agent) reportServing() {
	p := a.baseProcessState()
	components := a.Components.enabledNames()
	p.Node = a.serviceLayer
	p.Board = a.statusBoard
	p.IsLeader = &a.isLeader
	p.UsesController = a.ControllerSecretDir != ""
	if a.Components.Proxy {
		p.ProxySettings = a.Proxy.KubeProxySettings
	}
	if a.nodeList != nil {
		p.CheckNodeList = a.nodeList.CheckFresh
	}
	if a.heartbeat != nil {
		p.HeartbeatStatus = a.heartbeat.Status
	}

	a.Run("revisions", func(ctx context.Context) error { return a.statusBoard.Follow(ctx, a.snapshotBuilder) })
	a.controlServer.SetProcess(p)
	a.OnClose(func() { a.controlServer.SetProcess(podcontrol.Process{Components: components}) })
}
