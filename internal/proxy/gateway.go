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
	g := s.gatewayPorts
	if model.IsClassTargetPort(int(port)) {
		g = s.classPorts
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	problem, tried := g.problems[port]
	return tried && problem == "", g.synced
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
	server    *Server
	changed   wake.Signal // a plan was published that knows all owners
	diffPorts portDiffFunc

	sockets  map[uint16]*targetSocket // only for run
	socketWG sync.WaitGroup

	mu       sync.Mutex
	problems map[uint16]string // of the ports that were tried; empty: it listens
	synced   bool
}

// portDiffFunc calls follow for the target ports that may differ between two plans. use is nil for a free port.
type portDiffFunc func(last, plan *route.Plan, follow func(number uint16, use *portOwner))

// portOwner says whose a target port is.
type portOwner struct {
	gateway message.GatewayPort // zero: it belongs to class
	class   string
	useTLS  bool
}

func gatewayPortOwner(p *table.Port) *portOwner {
	return &portOwner{
		useTLS: p.TLS,
		gateway: message.GatewayPort{
			Name:         p.Owner,
			Target:       p.Number,
			Public:       p.Public,
			PublicString: strconv.Itoa(int(p.Public)),
		},
	}
}

func (o portOwner) String() string {
	if o.class != "" {
		return fmt.Sprintf("port %d of class %s", route.IngressPort(o.useTLS), o.class)
	}
	return fmt.Sprintf("port %d of Gateway %s", o.gateway.Public, o.gateway.Name)
}

// targetSocket is a target port while it has one owner.
type targetSocket struct {
	portOwner
	number   uint16
	changed  wake.Signal   // the plan has other settings for it
	removed  chan struct{} // closed when the plan no longer has the port
	released chan struct{} // closed when the number is free again
}

func newTargetPorts(s *Server, changes portDiffFunc) *targetPorts {
	return &targetPorts{
		server:    s,
		changed:   wake.New(),
		diffPorts: changes,
		sockets:   map[uint16]*targetSocket{},
		problems:  map[uint16]string{},
	}
}

// run follows the plans until ctx ends, and returns when no connection is left.
func (t *targetPorts) run(ctx context.Context) {
	defer t.socketWG.Wait()
	defer t.setSynced(false)

	for followed := route.New(model.EmptySnapshot()); ; {
		select {
		case <-ctx.Done():
			return
		case <-t.changed:
		}
		plan := t.server.Plan()
		var tried sync.WaitGroup
		t.diffPorts(followed, plan, func(number uint16, use *portOwner) { t.updateSocket(ctx, number, use, &tried) })
		tried.Wait()
		followed = plan
		t.setSynced(true)
	}
}

// updateSocket opens or closes the socket of a port. A new owner gets a new socket, so that it inherits no connection.
func (g *targetPorts) updateSocket(ctx context.Context, number uint16, use *portOwner, tried *sync.WaitGroup) {
	if old := g.sockets[number]; old != nil {
		if use != nil && *use == old.portOwner {
			old.changed.Notify()
			return
		}
		close(old.removed)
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
		g.socketWG.Go(func() { g.serveSocket(ctx, next, sync.OnceFunc(tried.Done)) })
	}
}

// serveSocket keeps a socket open until it is removed or ctx ends. It calls tried after each attempt to open it.
func (g *targetPorts) serveSocket(ctx context.Context, socket *targetSocket, tried func()) {
	var open *acceptor
	var again <-chan time.Time
	for {
		if open == nil {
			var err error
			if open, err = g.startAcceptor(ctx, socket); err != nil {
				again = time.After(listenRetryInterval)
			}
			g.reportProblem(socket, err)
			tried()
		}

		open.syncHTTP3()
		grace := min(g.server.cfg.GracePeriod, shortGracePeriod)
		linger := time.Duration(0)
		select {
		case <-again:
			continue
		case <-socket.changed:
			continue
		case err := <-open.listenErrors():
			g.reportProblem(socket, err)
			open.stop(0, 0)
			open = nil
			continue
		case <-ctx.Done():
			grace, linger = g.server.shutdownTimeouts()
		case <-socket.removed:
		}

		if open != nil {
			closeAll(open.listeners)
		}

		close(socket.released)
		open.stop(grace, linger)
		return
	}
}

func (g *targetPorts) startAcceptor(ctx context.Context, socket *targetSocket) (*acceptor, error) {
	var secure []net.Listener
	plain, _, err := g.server.listenOnAllAddrs(ctx, socket.number, socket.number)
	if err != nil {
		return nil, err
	}
	if socket.useTLS {
		plain, secure = nil, plain
	}
	gateway := &socket.gateway
	if socket.class != "" {
		gateway = nil
	}
	return newAcceptor(ctx, g.server, socket.class, gateway, plain, secure), nil
}

// reportProblem records why a port is not served; err is nil if it is.
func (g *targetPorts) reportProblem(port *targetSocket, err error) {
	problem := ""
	if err != nil {
		problem = fmt.Sprintf("%s is not served: %v", port.portOwner, err)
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

func (g *targetPorts) setSynced(settled bool) {
	g.mu.Lock()
	// nobody waits for a class then
	before := g.synced
	unused := g == g.server.classPorts && len(g.problems) == 0
	g.synced = settled
	g.mu.Unlock()
	if before != settled && !unused {
		g.server.cfg.OnChange()
	}
}

// allProblems says why ports are not served, in the order of their numbers.
func (t *targetPorts) allProblems() (problems []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, number := range slices.Sorted(maps.Keys(t.problems)) {
		if problem := t.problems[number]; problem != "" {
			problems = append(problems, problem)
		}
	}
	return problems
}
