package node

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"minato/internal/sys/graceful"
	"minato/internal/sys/netns"
)

// serveProbes serves CoreDNS's /health and /ready endpoints on the DNS Service's ClusterIPs, until ctx is canceled.
func (d *DNS) serveProbes(ctx context.Context) error {
	var servers sync.WaitGroup
	defer servers.Wait()

	// Serve them only if the DNS server owns these addresses, and no other process in the network namespace may need the
	// ports.
	if d.cfg.Port == 0 && !d.cfg.SharedNetns {
		health, ready := http.NewServeMux(), http.NewServeMux()
		health.HandleFunc("/health", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "OK") })
		ready.HandleFunc("/ready", d.handleReady)
		for _, addr := range d.cfg.Zone.NameserverAddrs {
			servers.Go(d.openProbe(ctx, netip.AddrPortFrom(addr, 8080), health))
			servers.Go(d.openProbe(ctx, netip.AddrPortFrom(addr, 8181), ready))
		}
	}
	d.probesClaimed.Store(true)

	<-ctx.Done()
	return nil
}

func (d *DNS) handleReady(w http.ResponseWriter, _ *http.Request) {
	if ok, reason := d.server.Ready(); !ok {
		http.Error(w, "kubernetes: "+reason, http.StatusServiceUnavailable)
		return
	}
	_, _ = io.WriteString(w, "OK")
}

// openProbe opens one probe port, and returns the function that serves it. That only logs errors, because DNS works
// without the port.
func (d *DNS) openProbe(ctx context.Context, at netip.AddrPort, h http.Handler) (serve func()) {
	ns := netns.FromPath(d.cfg.Node.Netns)
	freeBind := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		// IP_FREEBIND allows binding to an address that the DNS server has not added to the interface yet.
		controlErr := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1)
		})
		return errors.Join(controlErr, err)
	}}
	listen := func() (l net.Listener, err error) {
		err = ns.Do(func() (err error) {
			l, err = freeBind.Listen(ctx, "tcp", at.String())
			return err
		})
		return l, err
	}

	l, err := d.cfg.Sockets.Listener("dns/"+ns.String()+"/tcp/"+at.String(), listen)
	return func() {
		if err == nil {
			err = graceful.ServeUntilDone(ctx, &http.Server{Handler: h}, l, 0)
		}
		if err != nil && ctx.Err() == nil {
			d.cfg.Log.Warn("dns: probes are not answered", "address", at, "error", err)
		}
	}
}
