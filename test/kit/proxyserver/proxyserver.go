// Package proxyserver runs the HTTP proxy in the process of a test, in front of one backend.
package proxyserver

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/test/kit/poll"
)

// Proxy is a proxy at 127.0.0.1.
type Proxy struct {
	Plain, Secure netip.AddrPort
	Stop          func() // returns when it has drained; the end of the test calls it too
}

// Start runs a proxy that sends all requests to one backend. It completes the Config.
func Start(t testing.TB, cfg proxy.Config, backend string, protocol model.UpstreamProtocol) Proxy {
	loopback := netip.MustParseAddr("127.0.0.1")
	certificate, err := proxy.LoadOrCreateCertificate(filepath.Join(t.TempDir(), "default.pem"))
	if err != nil {
		t.Fatal(err)
	}
	cfg.Addrs, cfg.Ports, cfg.SharedNetns = []netip.Addr{loopback}, route.Ports{HTTP: 18080, HTTPS: 18443}, cfg.Pod == nil
	cfg.DefaultCertificate, cfg.Log = certificate, cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	server, err := proxy.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := server.Publish(t.Context(), oneIngress(netip.MustParseAddrPort(backend), protocol), nil); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- server.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	poll.OK(t, func() error {
		if !server.Listening() {
			return errors.New("the proxy does not listen: " + server.Problem())
		}
		return nil
	})
	ports, _ := server.ListenPorts()
	return Proxy{netip.AddrPortFrom(loopback, ports.HTTP), netip.AddrPortFrom(loopback, ports.HTTPS), stop}
}

func oneIngress(backend netip.AddrPort, protocol model.UpstreamProtocol) *model.Snapshot {
	name := model.ServiceName{Namespace: "default", Name: "web"}
	slice := &model.BackendSlice{Name: "web",
		Backends: []model.Backend{{Addr: backend, Protocol: model.TCP, Ready: true, Serving: true}}}
	ingress := &model.Ingress{Name: model.IngressName{Namespace: "default", Name: "web"}, Served: true,
		DefaultBackend: &model.IngressBackend{Service: name.Name, Port: 80}}
	ingress.EditPolicy().Upstream.Protocol = protocol
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetIngressesSynced()
		e.SetService(&model.Service{Name: name, Proxied: true, Slices: []*model.BackendSlice{slice},
			ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.9")},
			Ports:      []model.Port{{Protocol: model.TCP, Port: 80}}})
		e.SetIngress(ingress)
	})
}
