// Package publish exposes an instance to clients that have no route to its nodes.
package publish

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/sys/handover"
	"minato/internal/sys/lifecycle"
	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
	"minato/internal/sys/tunnel"
)

// Ports holds the host ports that --publish opens for the API, HTTP and HTTPS. Without that flag, it has no listeners.
type Ports struct {
	Process *lifecycle.Process
	Sockets *handover.Set
	Board   *status.Board
	Log     *slog.Logger

	APIListeners     []net.Listener // set by Open
	ingressListeners []net.Listener
}

// Open opens the listeners. It runs before the network starts, so that a port conflict leaves the host unchanged. It
// binds each host address separately, because the wildcard address would also claim these ports on the node network.
func (p *Ports) Open(cfg instance.Config) error {
	if !cfg.PublishPorts {
		return nil
	}

	addrs, err := netns.HostAddrs()
	if err != nil {
		return fmt.Errorf("find this machine's addresses for --publish: %w", err)
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	clusterRanges := slices.Concat(cfg.NodeCIDRs(), cfg.PodCIDRs(), cfg.ServiceCIDRs())
	listen := func(name string, a netip.Addr, port uint16) (net.Listener, error) {
		addr := netip.AddrPortFrom(a, port).String()
		return p.Sockets.Listener(name+addr, func() (net.Listener, error) {
			return new(net.ListenConfig).Listen(p.Process.Context(), "tcp", addr)
		})
	}

	// Listen on each IPv4 address that lies outside the cluster's own ranges.
	for _, a := range slices.Compact(addrs) {
		if !a.Is4() || model.PrefixesContain(clusterRanges, a) {
			continue
		}

		if !a.IsLoopback() { // the API server has its own listener on loopback
			l, err := listen("published-api/", a, cfg.APIPort) // this prefix has its own connection limit
			if err != nil {
				return fmt.Errorf("publish the API: %w; choose a free --api-port", err)
			}
			p.Process.OnClose(func() { l.Close() })
			p.APIListeners = append(p.APIListeners, l)
		}

		for _, port := range []uint16{route.DefaultPorts.HTTP, route.DefaultPorts.HTTPS} {
			l, err := listen("localhost/published/", a, port)
			if err != nil {
				return fmt.Errorf("publish port %d: %w; stop the program that has it, or use --publish=false", port, err)
			}
			// Close the port when serving stops. During a handover, that is only after the new process is ready.
			p.Process.Serve("published port "+l.Addr().String(), func(ctx context.Context) error {
				<-ctx.Done()
				return l.Close()
			})
			p.ingressListeners = append(p.ingressListeners, externalOnlyListener{Listener: l, clusterRanges: clusterRanges})
		}
	}
	return nil
}

// externalOnlyListener rejects clients inside the cluster's ranges. They would otherwise reach Ingresses with the
// host's source address, bypassing the NetworkPolicies and allowlists that apply to them.
type externalOnlyListener struct {
	net.Listener
	clusterRanges []netip.Prefix
}

func (l externalOnlyListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return c, err
		}

		client := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		if !model.PrefixesContain(l.clusterRanges, client) {
			return c, nil
		}
		c.Close()
	}
}

// Forward starts serving the published HTTP and HTTPS ports. The nodes' proxies get the connections of other machines
// directly. Those to the loopback are forwarded to the Ingress Service, like any other connection of this machine.
func (p *Ports) Forward(lan tunnel.ServiceDialer, nodes []*fleet.Node) {
	if len(p.ingressListeners) == 0 {
		return
	}

	var lastErr atomic.Value
	logFailure := func(addr net.Addr, err error) {
		text := err.Error()
		if lastErr.Swap(text) != text { // skip repeats, because browsers keep retrying
			p.Log.Warn("a connection to a published port reached no Ingress", "address", addr, "error", err)
		}
	}

	// updateStatus shows on the status board whether the last connection failed. It writes only when that changes.
	var failing atomic.Bool
	updateStatus := func(err error) {
		var findings []status.Observation
		if err != nil {
			findings = append(findings, status.Observation{
				Subsystem: "host",
				Text:      "the last connection to a published port reached no Ingress: " + err.Error(),
			})
		}
		failed := err != nil
		if failing.Swap(failed) != failed {
			p.Board.SetFindings("published ports", findings...)
		}
	}

	p.Process.Serve("published ports", func(ctx context.Context) error {
		// During a handover, let the old process forward until it exits, because this one may not know the Ingress Service
		// yet.
		if predecessorDone := p.Sockets.PredecessorDone(); predecessorDone != nil {
			select {
			case <-predecessorDone:
			case <-ctx.Done():
			}
		}

		forwarder := portforward.New(portforward.Config{
			OnError:             logFailure,
			HalfCloseTimeout:    portforward.UntrustedHalfCloseTimeout,
			HandoverGracePeriod: proxy.DefaultRequestTimeout,
		})

		var accepting sync.WaitGroup
		defer accepting.Wait()

		for _, l := range p.ingressListeners {
			if !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
				accepting.Go(func() { serveDirectly(l, nodes, logFailure) })
				continue
			}

			target := tunnel.Target{
				Namespace: model.IngressService.Namespace,
				Service:   model.IngressService.Name,
				Port:      l.Addr().(*net.TCPAddr).AddrPort().Port(),
				Protocol:  "tcp",
			}

			forwarder.ServeTCP(l, func(ctx context.Context) (net.Conn, error) {
				c, err := lan.Dial(ctx, target)
				if errors.Is(err, tunnel.ErrNoService) { // having no Ingress is not a fault, so keep it off the status board
					logFailure(l.Addr(), errors.New("the cluster has no Ingress; create one"))
					updateStatus(nil)
				} else {
					updateStatus(err)
					if err != nil {
						logFailure(l.Addr(), err)
					}
				}
				return c, err
			})
		}

		<-ctx.Done()
		forwarder.Shutdown(p.Sockets.HasSuccessor())
		return nil
	})
}
