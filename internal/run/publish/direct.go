package publish

import (
	"errors"
	"net"
	"syscall"
	"time"

	"minato/internal/route"
	"minato/internal/run/fleet"
)

// acceptRetryDelay is the pause after a temporary error, such as too many open files.
const acceptRetryDelay = 10 * time.Millisecond

var errNoProxy = errors.New("no running node serves Ingresses; create an Ingress, or see `minato status`")

// serveDirectly hands each connection of l to the Ingress proxy of a node, until l is closed. Forwarding would replace
// the client's address with the host's, which allowlists of private networks admit.
func serveDirectly(l net.Listener, nodes []*fleet.Node, onError func(net.Addr, error)) {
	for _, n := range nodes {
		release := n.Services.IngressProxy().DelayShutdown()
		defer release()
	}

	useTLS := l.Addr().(*net.TCPAddr).AddrPort().Port() == route.DefaultPorts.HTTPS
	for {
		c, err := l.Accept()
		if errno, _ := errors.AsType[syscall.Errno](err); errno.Temporary() {
			time.Sleep(acceptRetryDelay)
			continue
		}
		if err != nil {
			if !errors.Is(err, net.ErrClosed) {
				onError(l.Addr(), err)
			}
			return
		}

		if !handToProxy(c, useTLS, nodes) {
			c.Close()
			onError(l.Addr(), errNoProxy)
		}
	}
}

// handToProxy gives c to the first node that serves Ingresses, and reports whether there is one. It skips the nodes
// that are stopped, paused or cut off.
func handToProxy(c net.Conn, useTLS bool, nodes []*fleet.Node) bool {
	for _, n := range nodes {
		if !n.View.IsFrozen() && n.Services.IngressProxy().ServeConn(c, useTLS) {
			return true
		}
	}
	return false
}
