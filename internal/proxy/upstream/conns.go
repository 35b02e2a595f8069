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

// BackendConns tracks the proxy's open TCP connections to backends, so that they can be drained. It implements
// drainer.ConnTable. The zero value is ready to use.
type BackendConns struct {
	mu        sync.Mutex
	lastID    uint32
	byService map[model.ServiceName]map[uint32]trackedConn
}

type trackedConn struct {
	net.Conn
	backend netip.AddrPort
}

// DialBackend connects to a backend of a Service. TCP connections are tracked in d.Conns until they are closed.
func (d *Dialer) DialBackend(ctx context.Context, service model.ServiceName, to model.BackendKey) (net.Conn, error) {
	conn, err := d.Dial(ctx, to.Protocol.String(), to.Backend.String())
	// Only TCP connections implement connlimit.Socket, and only they are tracked.
	socket, ok := conn.(connlimit.Socket)
	if err != nil || !ok {
		return conn, err
	}

	untrack := d.Conns.add(service, trackedConn{Conn: conn, backend: to.Backend})
	return connlimit.WithCloseHook(socket, untrack), nil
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

// List calls yield for each tracked connection to a backend of the given Services. It skips connections to a
// ClusterIP, which are found through conntrack instead.
func (b *BackendConns) List(services map[model.ServiceName]*model.Service, _ *model.Node,
	yield func(model.Connection)) error {
	var conns []model.Connection
	b.mu.Lock()
	for name, service := range services {
		for id, conn := range b.byService[name] {
			if slices.Contains(service.ClusterIPs, conn.backend.Addr()) {
				continue
			}
			conns = append(conns, model.Connection{
				Service:    name,
				ID:         id,
				BackendKey: model.BackendKey{Backend: conn.backend, Protocol: model.TCP},
			})
		}
	}
	b.mu.Unlock()

	// Call yield without the mutex, because every dial needs it.
	for _, conn := range conns {
		yield(conn)
	}
	return nil
}

// CloseConnections resets the given connections, which fails their requests and tunnels. It calls done with the
// connections that were still open.
func (b *BackendConns) CloseConnections(connections []model.Connection, done func([]model.Connection, error)) error {
	var closed []model.Connection
	for _, c := range connections {
		tracked, wasOpen := b.remove(c.Service, c.ID)
		if tcp, ok := tracked.Conn.(*net.TCPConn); ok {
			// Discard queued writes, which must not reach the old backend. This fails only on a closed socket.
			_ = tcp.SetLinger(0)
		}
		if wasOpen {
			tracked.Close()
			closed = append(closed, c)
		}
	}

	done(closed, nil)
	return nil
}
