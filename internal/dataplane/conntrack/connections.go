//go:build linux

package conntrack

import (
	"errors"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// ListConnections calls yield for each open connection that a node has translated for one of the Services. has reports
// whether the kernel has a frontend.
func ListConnections(ns netns.NS, services map[model.ServiceName]*model.Service, node *model.Node,
	has func(nftables.Key) bool, yield func(model.Connection)) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	type port struct {
		service model.ServiceName
		via     model.Frontend
	}

	t := portFilter{conn, map[uint16]bool{}}
	to := map[destination]port{}
	for _, s := range services {
		for _, f := range s.Frontends {
			t.ports[f.Addr.Port()] = true
			for _, d := range frontendDestinations(s, f, node) {
				to[d] = port{s.Name, f}
			}
		}
	}

	return findFlows(ns, t, to, has, func(p port, f nfnl.Flow) {
		protocol := model.Protocol(f.Protocol)
		if f.ReplySrc != f.Dst && !nfnl.IsClosedState(f.State) {
			yield(model.Connection{
				Service:          p.service,
				Via:              p.via,
				ID:               f.ID,
				Client:           f.Src,
				Frontend:         f.Dst,
				BackendKey:       model.BackendKey{Backend: f.ReplySrc, Protocol: protocol},
				TranslatedClient: f.ReplyDst,
				Established:      protocol == model.TCP && f.State != nfnl.SYNSent,
			})
		}
	})
}

// portFilter lets the kernel leave out the flows to other ports. That takes a walk through all flows for each port, but
// a walk costs much less than sending them.
type portFilter struct {
	*nfnl.Conn
	ports map[uint16]bool
}

func (t portFilter) Flows(f nfnl.Family, protocol uint8, yield func(nfnl.Flow)) (err error) {
	const maxWalks = 4
	if len(t.ports) > maxWalks || protocol != uint8(model.TCP) {
		return t.Conn.Flows(f, protocol, yield)
	}
	for port := range t.ports {
		err = errors.Join(err, t.FlowsToPort(f, protocol, port, yield))
	}
	return err
}
