package node

import (
	"time"

	"minato/internal/apply/drainer"
	"minato/internal/dataplane/reset"
	"minato/internal/inspect/flows"
	"minato/internal/model"
)

// openDrainer creates the Drainer for the dataplane and the HTTP proxy, whichever the Node has.
func (n *Node) openDrainer() {
	drainerCfg := drainer.Config{KeepDeadNodeConns: n.cfg.KeepDeadConnections, Paused: n.muted.Load, Log: n.cfg.Log}
	if n.ingress != nil {
		drainerCfg.Tables = append(drainerCfg.Tables, n.ingress.BackendConns())
	}

	if n.dataplane != nil {
		resetter := reset.New(reset.Config{
			Netns:         n.netns,
			Dataplane:     n.dataplane,
			Excluded:      n.cfg.ExcludedServices,
			ReportProblem: func(problem string) { n.cfg.Board.SetNote(n.Name(), n.drainer.Name(), problem) },
		})
		drainerCfg.Tables = append(drainerCfg.Tables, resetter)
		n.addComponent("resets", resetter.Run)

		// Load the connections that deleted Services left at reused addresses, so that they stay open. The result is usable
		// even after an error.
		inherited, err := reset.OpenInherited(n.netns, n.dataplane)
		if err != nil {
			n.cfg.Log.Warn("cannot read which connections belong to deleted Services; they may be reset", "error", err)
		}
		drainerCfg.InheritedConns = inherited
		n.addComponent("inherited connections", inherited.Run)
	}

	n.drainer = drainer.New(drainerCfg)
	n.addComponent("drain", n.drainer.Run)
}

// Ending returns when the node will close a connection, if nothing changes.
func (n *Node) Ending(c model.Connection) model.ScheduledClose {
	if n.drainer == nil {
		return model.ScheduledClose{}
	}
	return n.drainer.ScheduledClose(c)
}

// Ended returns the flows that the node has closed recently, oldest first.
func (n *Node) Ended() (entries []flows.ConntrackEntry) {
	if n.drainer == nil {
		return nil
	}

	for _, closed := range n.drainer.History() {
		// Connections of the HTTP proxy have no frontend, and are not conntrack flows.
		if closed.Frontend.IsValid() {
			entries = append(entries, flows.ConntrackEntry{
				Protocol:         closed.Protocol,
				Client:           closed.Client,
				To:               closed.Frontend,
				Backend:          closed.Backend,
				TranslatedClient: closed.TranslatedClient,
				State:            flows.Ended,
				Service:          closed.Service,
				Ending:           closed.ScheduledClose,
				TTLSeconds:       int((drainer.HistoryTTL - time.Since(closed.At)).Seconds()),
			})
		}
	}
	return entries
}
