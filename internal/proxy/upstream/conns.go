package upstream

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
)

// BackendConns has the proxy's TCP connections to backends, and is their drainer.ConnTable. The zero value is ready.
type BackendConns struct {
	mu        sync.Mutex
	lastID    uint32
	byService map[model.ServiceName]map[uint32]socket
}

type socket struct {
	net.Conn
	backend netip.AddrPort
}

// DialBackend connects to a backend of a Service. A TCP connection is in Sockets until it is closed.
func (d *Dialer) DialBackend(ctx context.Context, service model.ServiceName, to model.BackendKey) (net.Conn, error) {
	c, err := d.Dial(ctx, to.Protocol.String(), to.Backend.String())
	if s, ok := c.(connlimit.Socket); err == nil && ok {
		return connlimit.WithCloseHook(s, d.Conns.add(service, socket{c, to.Backend})), nil
	}
	return c, err
}

func (all *BackendConns) add(service model.ServiceName, s socket) (remove func()) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byService == nil {
		all.byService = map[model.ServiceName]map[uint32]socket{}
	}
	if all.byService[service] == nil {
		all.byService[service] = map[uint32]socket{}
	}
	all.lastID++
	id := all.lastID
	all.byService[service][id] = s
	return func() { all.remove(service, id) }
}

func (all *BackendConns) remove(service model.ServiceName, id uint32) (socket, bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	s, ok := all.byService[service][id]
	delete(all.byService[service], id)
	if len(all.byService[service]) == 0 {
		delete(all.byService, service)
	}
	return s, ok
}

// List calls yield for each connection to a backend of the Services. Those to a ClusterIP are left to conntrack.
func (all *BackendConns) List(services map[model.ServiceName]*model.Service, _ *model.Node,
	yield func(model.Connection)) error {
	var found []model.Connection
	all.mu.Lock()
	for name, service := range services {
		for id, s := range all.byService[name] {
			if !slices.Contains(service.ClusterIPs, s.backend.Addr()) {
				found = append(found, model.Connection{
					Service:    name,
					ID:         id,
					BackendKey: model.BackendKey{Backend: s.backend, Protocol: model.TCP},
				})
			}
		}
	}

	all.mu.Unlock()
	for _, c := range found { // without the mutex, for which every dial waits
		yield(c)
	}
	return nil
}

// CloseConnections resets connections, and passes those that were still open to done. Their requests and tunnels then
// fail.
func (all *BackendConns) CloseConnections(connections []model.Connection, done func([]model.Connection, error)) error {
	var ended []model.Connection
	for _, c := range connections {
		s, open := all.remove(c.Service, c.ID)
		if tcp, ok := s.Conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // queued writes must not reach the old backend; an error says that it is closed
		}
		if open {
			s.Close()
			ended = append(ended, c)
		}
	}
	done(ended, nil)
	return nil
}
