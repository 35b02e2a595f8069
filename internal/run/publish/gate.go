package publish

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"

	"minato/internal/sys/tunnel"
)

// Gate is the API server's handle for Service tunnels and control requests, which become available only after the API
// server has started. Tunnel connections wait until Open, so that a restart delays clients instead of refusing them.
type Gate struct {
	services       tunnel.ServiceDialer
	controlHandler atomic.Pointer[http.ServeMux]
	opened         chan struct{}
	stopped        <-chan struct{}
}

// NewGate returns a closed Gate. If ctx is done before the Gate opens, all connections are refused.
func NewGate(ctx context.Context, services tunnel.ServiceDialer) *Gate {
	return &Gate{services: services, opened: make(chan struct{}), stopped: ctx.Done()}
}

// Open lets connections pass. Call it once, when the instance knows all Services and pools.
func (g *Gate) Open() { close(g.opened) }

func (g *Gate) awaitOpen(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-g.opened:
	case <-g.stopped:
	}
	// Check g.opened first, even after a stop, because a process that is being replaced must still serve its last clients.
	select {
	case <-g.opened:
		return nil
	default:
		return errors.New("the cluster has not started")
	}
}

// Ports implements tunnel.ServiceDialer.
func (g *Gate) Ports(t tunnel.Target) ([]tunnel.Port, error) {
	if err := g.awaitOpen(context.Background()); err != nil {
		return nil, err
	}
	return g.services.Ports(t)
}

// Dial implements tunnel.ServiceDialer.
func (g *Gate) Dial(ctx context.Context, t tunnel.Target) (net.Conn, error) {
	if err := g.awaitOpen(ctx); err != nil {
		return nil, err
	}
	return g.services.Dial(ctx, t)
}

// SetHandler sets the handler for control requests that arrive through the API server instead of the control socket.
func (g *Gate) SetHandler(handler *http.ServeMux) { g.controlHandler.Store(handler) }

func (g *Gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if handler := g.controlHandler.Load(); handler != nil {
		handler.ServeHTTP(w, r)
	} else {
		http.Error(w, "the cluster is starting; try again in a moment", http.StatusServiceUnavailable)
	}
}
