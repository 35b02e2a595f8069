// Package publish has the ways into an instance for a client without a route to its nodes.
package publish

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/run/instance"
	"minato/internal/run/lifecycle"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
	"minato/internal/sys/tunnel"
)

// Ports are the sockets of --publish. Without that flag, there are none.
type Ports struct {
	Process *lifecycle.Process
	Sockets *handover.Set
	Board   *status.Board
	Log     *slog.Logger

	APIListeners []net.Listener // set by Open
	ingress      []net.Listener
}

// Open opens the sockets. It comes before the network, so that a taken port changes nothing.
// The wildcard address would also take these ports on the nodes' network.
func (p *Ports) Open(cfg instance.Config) error {
	if !cfg.Publish {
		return nil
	}

	addrs, err := netns.HostAddrs()
	if err != nil {
		return fmt.Errorf("find this machine's addresses for --publish: %w", err)
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	cluster := slices.Concat(cfg.NodeCIDRs(), cfg.PodCIDRs(), cfg.ServiceCIDRs())
	listen := func(name string, a netip.Addr, port uint16) (net.Listener, error) {
		addr := netip.AddrPortFrom(a, port).String()
		return p.Sockets.Listener(name+addr, func() (net.Listener, error) {
			return new(net.ListenConfig).Listen(p.Process.Context(), "tcp", addr)
		})
	}

	for _, a := range slices.Compact(addrs) {
		if !a.Is4() || model.PrefixesContain(cluster, a) {
			continue
		}

		if !a.IsLoopback() { // the API is there in any case
			l, err := listen("published-api/", a, cfg.APIPort) // with a limit of its own, not that of the nodes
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
			p.Process.Serve("published port "+l.Addr().String(),
				func(ctx context.Context) error { <-ctx.Done(); return l.Close() })
			p.ingress = append(p.ingress, externalOnlyListener{l, cluster})
		}
	}
	return nil
}

// externalOnlyListener refuses clients in the cluster's ranges. They would reach Ingresses with this machine's address, past the
// NetworkPolicies and allowlists that apply to their own.
type externalOnlyListener struct {
	net.Listener
	clusterRanges []netip.Prefix
}

func (l externalOnlyListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || !model.PrefixesContain(l.clusterRanges, c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()) {
			return c, err
		}
		c.Close()
	}
}

// Forward connects the ports for HTTP and HTTPS to the Ingress front.
func (p *Ports) Forward(lan tunnel.ServiceDialer) {
	if len(p.ingress) == 0 {
		return
	}

	var lastErr atomic.Value
	logFailure := func(at net.Addr, err error) {
		if text := err.Error(); lastErr.Swap(text) != text { // a browser tries again and again
			p.Log.Warn("a connection to a published port reached no Ingress", "address", at, "error", err)
		}
	}

	var failing atomic.Bool
	report := func(err error) {
		var findings []status.Observation
		if err != nil {
			findings = append(findings, status.Observation{
				Part: "host",
				Text: "the last connection to a published port reached no Ingress: " + err.Error(),
			})
		}
		if failing.Swap(err != nil) != (err != nil) {
			p.Board.SetFindings("published ports", findings...)
		}
	}

	p.Process.Serve("published ports", func(ctx context.Context) error {
		if predecessorDone := p.Sockets.PredecessorDone(); predecessorDone != nil { // until then, this process may not know the front
			select {
			case <-predecessorDone:
			case <-ctx.Done():
			}
		}

		forwarder := portforward.New(portforward.Config{
			OnError:          logFailure,
			HalfCloseTimeout: portforward.UntrustedHalfCloseTimeout,
		})

		for _, l := range p.ingress {
			target := tunnel.Target{
				Namespace: model.IngressService.Namespace,
				Service:   model.IngressService.Name,
				Port:      l.Addr().(*net.TCPAddr).AddrPort().Port(),
				Protocol:  "tcp",
			}

			forwarder.ServeTCP(l, func(ctx context.Context) (net.Conn, error) {
				c, err := lan.Dial(ctx, target)
				if errors.Is(err, tunnel.ErrNoService) {
					logFailure(l.Addr(), errors.New("the cluster has no Ingress; create one"))
					report(nil)
				} else {
					report(err)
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
