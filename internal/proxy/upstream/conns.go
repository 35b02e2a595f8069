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
	byService map[model.ServiceName]map[uint32]trackedConn
}

type trackedConn struct {
	net.Conn
	backend netip.AddrPort
}

// DialBackend connects to a backend of a Service. A TCP connection is in Sockets until it is closed.
func (d *Dialer) DialBackend(ctx context.Context, service model.ServiceName, to model.BackendKey) (net.Conn, error) {
	c, err := d.Dial(ctx, to.Protocol.String(), to.Backend.String())
	if s, ok := c.(connlimit.Socket); err == nil && ok {
		return connlimit.WithCloseHook(s, d.Conns.add(service, trackedConn{c, to.Backend})), nil
	}
	return c, err
}

func (b *BackendConns) add(service model.ServiceName, conn trackedConn) (remove func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byService == nil {
		b.byService = map[model.ServiceName]map[uint32]trackedConn{}
	}
	if b.byService[service] == nil {
		b.byService[service] = map[uint32]trackedConn{}
	}
	b.lastID++
	id := b.lastID
	b.byService[service][id] = conn
	return func() { b.remove(service, id) }
}

func (b *BackendConns) remove(service model.ServiceName, id uint32) (trackedConn, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	conn, ok := b.byService[service][id]
	delete(b.byService[service], id)
	if len(b.byService[service]) == 0 {
		delete(b.byService, service)
	}
	return conn, ok
}

// List calls yield for each connection to a backend of the Services. Those to a ClusterIP are left to conntrack.
func (b *BackendConns) List(services map[model.ServiceName]*model.Service, _ *model.Node,
	yield func(model.Connection)) error {
	var found []model.Connection
	b.mu.Lock()
	for name, service := range services {
		for id, s := range b.byService[name] {
			if !slices.Contains(service.ClusterIPs, s.backend.Addr()) {
				found = append(found, model.Connection{
					Service:    name,
					ID:         id,
					BackendKey: model.BackendKey{Backend: s.backend, Protocol: model.TCP},
				})
			}
		}
	}

	b.mu.Unlock()
	for _, c := range found { // without the mutex, for which every dial waits
		yield(c)
	}
	return nil
}

// CloseConnections resets connections, and passes those that were still open to done. Their requests and tunnels then
// fail.
func (b *BackendConns) CloseConnections(connections []model.Connection, done func([]model.Connection, error)) error {
	var ended []model.Connection
	for _, c := range connections {
		s, open := b.remove(c.Service, c.ID)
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
