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
		at := netip.AddrPortFrom(a, port).String()
		return p.Sockets.Listener(name+at, func() (net.Listener, error) {
			return new(net.ListenConfig).Listen(p.Process.Context(), "tcp", at)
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
			p.ingress = append(p.ingress, forOutside{l, cluster})
		}
	}
	return nil
}

// forOutside refuses clients in the cluster's ranges. They would reach Ingresses with this machine's address, past the
// NetworkPolicies and allowlists that apply to their own.
type forOutside struct {
	net.Listener
	cluster []netip.Prefix
}

func (l forOutside) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || !model.PrefixesContain(l.cluster, c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()) {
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

	var last atomic.Value
	failed := func(at net.Addr, err error) {
		if text := err.Error(); last.Swap(text) != text { // a browser tries again and again
			p.Log.Warn("a connection to a published port reached no Ingress", "address", at, "error", err)
		}
	}

	var failing atomic.Bool
	report := func(err error) {
		var found []status.Observation
		if err != nil {
			found = append(found, status.Observation{
				Part: "host",
				Text: "the last connection to a published port reached no Ingress: " + err.Error(),
			})
		}
		if failing.Swap(err != nil) != (err != nil) {
			p.Board.SetFindings("published ports", found...)
		}
	}

	p.Process.Serve("published ports", func(ctx context.Context) error {
		if alone := p.Sockets.PredecessorDone(); alone != nil { // until then, this process may not know the front
			select {
			case <-alone:
			case <-ctx.Done():
			}
		}

		forwarder := portforward.New(portforward.Config{
			OnError:          failed,
			HalfCloseTimeout: portforward.UntrustedHalfCloseTimeout,
		})

		for _, l := range p.ingress {
			front := tunnel.Target{
				Namespace: model.IngressService.Namespace,
				Service:   model.IngressService.Name,
				Port:      l.Addr().(*net.TCPAddr).AddrPort().Port(),
				Protocol:  "tcp",
			}

			forwarder.ServeTCP(l, func(ctx context.Context) (net.Conn, error) {
				c, err := lan.Dial(ctx, front)
				if errors.Is(err, tunnel.ErrNoService) {
					failed(l.Addr(), errors.New("the cluster has no Ingress; create one"))
					report(nil)
				} else {
					report(err)
					if err != nil {
						failed(l.Addr(), err)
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
