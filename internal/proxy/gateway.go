package proxy

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/sys/wake"
)

// ListensOnTargetPort reports whether the Server listens at a target port of a Gateway or a class. known is false until
// it has tried all ports of that kind once, and again when it stops.
func (s *Server) ListensOnTargetPort(port uint16) (listening, known bool) {
	g := s.gateways
	if model.IsClassTargetPort(int(port)) {
		g = s.classes
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	problem, tried := g.problems[port]
	return tried && problem == "", g.settled
}

// GatewaysSynced reports whether the Server has tried the target ports of all Gateways and classes once.
func (s *Server) GatewaysSynced() bool {
	_, gateways := s.ListensOnTargetPort(model.FirstGatewayTargetPort)
	_, classes := s.ListensOnTargetPort(model.FirstClassTargetPort)
	return gateways && classes
}

// targetPorts listens at the target ports of Gateways, or of classes. Each port has a goroutine, so none waits for
// another.
type targetPorts struct {
	server  *Server
	changed wake.Signal // a plan was published that knows all owners
	changes socketChanges

	sockets map[uint16]*targetSocket // only for run
	serving sync.WaitGroup

	mu       sync.Mutex
	problems map[uint16]string // of the ports that were tried; empty: it listens
	settled  bool
}

// socketChanges calls follow for the target ports that may differ between two plans. use is nil for a free port.
type socketChanges func(last, plan *route.Plan, follow func(number uint16, use *targetUse))

// targetUse says whose a target port is.
type targetUse struct {
	gateway message.GatewayPort // zero: it belongs to class
	class   string
	secure  bool
}

func gatewayUse(p *table.Port) *targetUse {
	return &targetUse{
		secure: p.TLS,
		gateway: message.GatewayPort{
			Name:         p.Owner,
			Target:       p.Number,
			Public:       p.Public,
			PublicString: strconv.Itoa(int(p.Public)),
		},
	}
}

func (u targetUse) String() string {
	if u.class != "" {
		return fmt.Sprintf("port %d of class %s", route.IngressPort(u.secure), u.class)
	}
	return fmt.Sprintf("port %d of Gateway %s", u.gateway.Public, u.gateway.Name)
}

// targetSocket is a target port while it has one owner.
type targetSocket struct {
	targetUse
	number   uint16
	changed  wake.Signal   // the plan has other settings for it
	remove   chan struct{} // closed when the plan no longer has the port
	released chan struct{} // closed when the number is free again
}

func newTargetPorts(s *Server, changes socketChanges) *targetPorts {
	return &targetPorts{
		server:   s,
		changed:  wake.New(),
		changes:  changes,
		sockets:  map[uint16]*targetSocket{},
		problems: map[uint16]string{},
	}
}

// run follows the plans until ctx ends, and returns when no connection is left.
func (g *targetPorts) run(ctx context.Context) {
	defer g.serving.Wait()
	defer g.setSettled(false)

	for followed := route.New(model.EmptySnapshot()); ; {
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
		}
		plan := g.server.Plan()
		var tried sync.WaitGroup
		g.changes(followed, plan, func(number uint16, use *targetUse) { g.follow(ctx, number, use, &tried) })
		tried.Wait()
		followed = plan
		g.setSettled(true)
	}
}

// follow opens or closes the socket of a port. A new owner gets a new socket, so that it inherits no connection.
func (g *targetPorts) follow(ctx context.Context, number uint16, use *targetUse, tried *sync.WaitGroup) {
	if old := g.sockets[number]; old != nil {
		if use != nil && *use == old.targetUse {
			old.changed.Notify()
			return
		}
		close(old.remove)
		<-old.released
		delete(g.sockets, number)
		g.mu.Lock()
		delete(g.problems, number)
		g.mu.Unlock()
		g.server.cfg.OnChange()
	}

	if use != nil {
		next := &targetSocket{*use, number, wake.New(), make(chan struct{}), make(chan struct{})}
		g.sockets[number] = next
		tried.Add(1)
		g.serving.Go(func() { g.serve(ctx, next, sync.OnceFunc(tried.Done)) })
	}
}

// serve keeps a socket open until it is removed or ctx ends. It calls tried after each attempt to open it.
func (g *targetPorts) serve(ctx context.Context, socket *targetSocket, tried func()) {
	var open *acceptor
	var again <-chan time.Time
	for {
		if open == nil {
			var err error
			if open, err = g.listen(ctx, socket); err != nil {
				again = time.After(relisten)
			}
			g.report(socket, err)
			tried()
		}

		open.followHTTP3()
		grace := min(g.server.cfg.GracePeriod, leastGrace)
		linger := time.Duration(0)
		select {
		case <-again:
			continue
		case <-socket.changed:
			continue
		case err := <-open.failed():
			g.report(socket, err)
			open.stop(0, 0)
			open = nil
			continue
		case <-ctx.Done():
			grace, linger = g.server.lastTimes()
		case <-socket.remove:
		}

		if open != nil {
			closeAll(open.listeners)
		}

		close(socket.released)
		open.stop(grace, linger)
		return
	}
}

func (g *targetPorts) listen(ctx context.Context, socket *targetSocket) (*acceptor, error) {
	var secure []net.Listener
	plain, _, err := g.server.listenAt(ctx, socket.number, socket.number)
	if err != nil {
		return nil, err
	}
	if socket.secure {
		plain, secure = nil, plain
	}
	gateway := &socket.gateway
	if socket.class != "" {
		gateway = nil
	}
	return newAcceptor(ctx, g.server, socket.class, gateway, plain, secure), nil
}

// report records why a port is not served; err is nil if it is.
func (g *targetPorts) report(port *targetSocket, err error) {
	problem := ""
	if err != nil {
		problem = fmt.Sprintf("%s is not served: %v", port.targetUse, err)
	}

	g.mu.Lock()
	before, tried := g.problems[port.number]
	g.problems[port.number] = problem
	g.mu.Unlock()
	if tried && before == problem {
		return
	}

	if err != nil {
		kind := "gateway"
		if port.class != "" {
			kind = "ingress"
		}
		g.server.cfg.Log.Warn(kind+": not listening", "problem", problem)
	}
	g.server.cfg.OnChange()
}

func (g *targetPorts) setSettled(settled bool) {
	g.mu.Lock()
	// nobody waits for a class then
	before := g.settled
	unused := g == g.server.classes && len(g.problems) == 0
	g.settled = settled
	g.mu.Unlock()
	if before != settled && !unused {
		g.server.cfg.OnChange()
	}
}

// allProblems says why ports are not served, in the order of their numbers.
func (g *targetPorts) allProblems() (all []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, number := range slices.Sorted(maps.Keys(g.problems)) {
		if problem := g.problems[number]; problem != "" {
			all = append(all, problem)
		}
	}
	return all
}
