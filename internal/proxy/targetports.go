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

// ListensOnTargetPort reports whether the Server is listening on a target port of a Gateway or a class. known is true
// only after the first attempt to open the Gateway or class ports, and until the Server stops.
func (s *Server) ListensOnTargetPort(port uint16) (listening, known bool) {
	ports := s.gatewayPorts
	if model.IsClassTargetPort(int(port)) {
		ports = s.classPorts
	}

	ports.mu.Lock()
	defer ports.mu.Unlock()

	problem, attempted := ports.problems[port]
	return attempted && problem == "", ports.triedAllPorts
}

// GatewaysSynced reports whether the Server has tried to open the target ports of all Gateways and classes once.
func (s *Server) GatewaysSynced() bool {
	_, gatewaysSynced := s.ListensOnTargetPort(model.FirstGatewayTargetPort)
	_, classesSynced := s.ListensOnTargetPort(model.FirstClassTargetPort)
	return gatewaysSynced && classesSynced
}

// targetPorts opens and closes the ports that the Services of Gateways or of IngressClasses use as targetPort. There is
// one instance for Gateways and one for classes. Each port has its own goroutine, so that none blocks another.
type targetPorts struct {
	server      *Server
	planChanged wake.Signal // notified when a complete plan has been published
	diffPorts   portDiffFunc

	sockets  map[uint16]*targetSocket // accessed only by the run goroutine
	socketWG sync.WaitGroup

	mu            sync.Mutex
	problems      map[uint16]string // why each port failed to open, or "" if it is listening
	triedAllPorts bool
}

// portDiffFunc calls update for each target port that may differ between two plans. owner is nil if the port is unused
// in the next plan.
type portDiffFunc func(old, next *route.Plan, update func(number uint16, owner *portOwner))

// portOwner identifies the Gateway or class that a target port belongs to.
type portOwner struct {
	gateway message.GatewayPort // zero if the port belongs to a class
	class   string
	useTLS  bool
}

func gatewayPortOwner(port *table.Port) *portOwner {
	return &portOwner{
		useTLS: port.TLS,
		gateway: message.GatewayPort{
			Name:             port.Owner,
			ListenPort:       port.Number,
			PublicPort:       port.PublicPort,
			PublicPortString: strconv.Itoa(int(port.PublicPort)),
		},
	}
}

func (o portOwner) String() string {
	if o.class != "" {
		return fmt.Sprintf("port %d of class %s", route.IngressPort(o.useTLS), o.class)
	}
	return fmt.Sprintf("port %d of Gateway %s", o.gateway.PublicPort, o.gateway.Name)
}

// targetSocket is one target port in use by one Gateway or class. A change of owner creates a new targetSocket.
type targetSocket struct {
	portOwner
	port            uint16
	settingsChanged wake.Signal   // notified when the port's settings may have changed
	removed         chan struct{} // closed when the plan no longer assigns the port to this owner
	portReleased    chan struct{} // closed when the listeners are closed, so that the port can be reused
}

func newTargetPorts(s *Server, diffPorts portDiffFunc) *targetPorts {
	return &targetPorts{
		server:      s,
		planChanged: wake.New(),
		diffPorts:   diffPorts,
		sockets:     map[uint16]*targetSocket{},
		problems:    map[uint16]string{},
	}
}

// run reconciles the sockets with each published plan until ctx is done. It returns after all connections have closed.
func (t *targetPorts) run(ctx context.Context) {
	defer t.socketWG.Wait()
	defer t.setTriedAllPorts(false)

	applied := route.New(model.EmptySnapshot())
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.planChanged:
		}

		// Open and close ports to match the new plan, and wait for the first attempt on each new port.
		plan := t.server.Plan()
		var firstAttempts sync.WaitGroup
		t.diffPorts(applied, plan, func(number uint16, owner *portOwner) {
			t.updateSocket(ctx, number, owner, &firstAttempts)
		})
		firstAttempts.Wait()

		applied = plan
		t.setTriedAllPorts(true)
	}
}

// updateSocket opens, keeps or closes the socket of one port. owner is nil if the port is no longer used. A new owner
// always gets a new socket, so that it inherits no connections. The caller can use firstAttempts to wait until each new
// socket has tried to listen once.
func (t *targetPorts) updateSocket(
	ctx context.Context, number uint16, owner *portOwner, firstAttempts *sync.WaitGroup,
) {
	if old := t.sockets[number]; old != nil {
		if owner != nil && *owner == old.portOwner {
			old.settingsChanged.Notify()
			return
		}
		t.removeSocket(old)
	}
	if owner == nil {
		return
	}

	socket := &targetSocket{
		portOwner:       *owner,
		port:            number,
		settingsChanged: wake.New(),
		removed:         make(chan struct{}),
		portReleased:    make(chan struct{}),
	}
	t.sockets[number] = socket
	firstAttempts.Add(1)
	t.socketWG.Go(func() { t.serveSocket(ctx, socket, sync.OnceFunc(firstAttempts.Done)) })
}

// removeSocket stops a socket, and waits until its port is free. Its connections drain in the background.
func (t *targetPorts) removeSocket(socket *targetSocket) {
	close(socket.removed)
	<-socket.portReleased
	delete(t.sockets, socket.port)

	t.mu.Lock()
	delete(t.problems, socket.port)
	t.mu.Unlock()
	t.server.cfg.OnChange()
}

// serveSocket listens on a target port, retrying after errors, until the socket is removed or ctx is done. It calls
// onAttempt after each attempt to listen.
func (t *targetPorts) serveSocket(ctx context.Context, socket *targetSocket, onAttempt func()) {
	// active is nil while not listening. Its methods then do nothing, and listenErrors never delivers an error.
	var active *acceptor
	var retry <-chan time.Time
	for {
		if active == nil {
			var err error
			active, err = t.startAcceptor(ctx, socket)
			if err != nil {
				retry = time.After(listenRetryInterval)
			}
			t.reportProblem(socket, err)
			onAttempt()
		}
		active.syncHTTP3()

		select {
		case <-retry: // try to listen again
		case <-socket.settingsChanged: // HTTP/3 may have been enabled or disabled
		case err := <-active.listenErrors(): // drop the connections; the next iteration listens again
			t.reportProblem(socket, err)
			active.stop(0, 0)
			active = nil
		case <-ctx.Done():
			grace, linger := t.server.shutdownTimeouts()
			socket.releaseAndDrain(active, grace, linger)
			return
		case <-socket.removed:
			grace := min(t.server.cfg.GracePeriod, shortGracePeriod)
			socket.releaseAndDrain(active, grace, 0)
			return
		}
	}
}

// releaseAndDrain frees the port for its next owner, and then waits for the open connections to end. active may be nil.
func (s *targetSocket) releaseAndDrain(active *acceptor, grace, linger time.Duration) {
	if active != nil {
		closeAll(active.listeners)
	}
	close(s.portReleased)
	active.stop(grace, linger)
}

// startAcceptor opens a target port on all addresses, and starts serving it for its Gateway or class.
func (t *targetPorts) startAcceptor(ctx context.Context, socket *targetSocket) (*acceptor, error) {
	listeners, _, err := t.server.listenOnAllAddrs(ctx, socket.port, socket.port)
	if err != nil {
		return nil, err
	}

	var gateway *message.GatewayPort
	if socket.class == "" {
		gateway = &socket.gateway
	}

	var plainListeners, tlsListeners []net.Listener
	if socket.useTLS {
		tlsListeners = listeners
	} else {
		plainListeners = listeners
	}
	return newAcceptor(ctx, t.server, socket.class, gateway, plainListeners, tlsListeners), nil
}

// reportProblem records why a port is not being served. A nil err means that the port is listening. It logs and calls
// OnChange only when the state changes.
func (t *targetPorts) reportProblem(socket *targetSocket, err error) {
	var problem string
	if err != nil {
		problem = fmt.Sprintf("%s is not served: %v", socket.portOwner, err)
	}

	t.mu.Lock()
	previous, attempted := t.problems[socket.port]
	t.problems[socket.port] = problem
	t.mu.Unlock()
	if attempted && previous == problem {
		return
	}

	if err != nil {
		component := "gateway"
		if socket.class != "" {
			component = "ingress"
		}
		t.server.cfg.Log.Warn(component+": not listening", "problem", problem)
	}
	t.server.cfg.OnChange()
}

// setTriedAllPorts records whether opening each port has been attempted, and calls OnChange if that has changed. The
// instance for classes skips OnChange if it has no ports, because then nothing is waiting for them.
func (t *targetPorts) setTriedAllPorts(tried bool) {
	t.mu.Lock()
	changed := t.triedAllPorts != tried
	noClassPorts := t == t.server.classPorts && len(t.problems) == 0
	t.triedAllPorts = tried
	t.mu.Unlock()

	if changed && !noClassPorts {
		t.server.cfg.OnChange()
	}
}

// allProblems returns the reasons why ports are not being served, ordered by port number.
func (t *targetPorts) allProblems() []string {
	t.mu.Lock()
	defer t.mu.Unlock()

	var problems []string
	for _, number := range slices.Sorted(maps.Keys(t.problems)) {
		if problem := t.problems[number]; problem != "" {
			problems = append(problems, problem)
		}
	}
	return problems
}
