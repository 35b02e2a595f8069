package proxy

import (
	"cmp"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/filter"
	"minato/internal/proxy/http1"
	"minato/internal/proxy/http2"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/route"
	"minato/internal/route/table"
)

// engineSet serve the connections that were accepted with the same settings. A connection keeps them until it ends.
type engineSet struct {
	tls          *tlsTerminator
	http1        *http1.Server
	http2        *http2.Server
	netHTTP      *nethttp.Server // nil unless it takes the place of these two
	pendingConns sync.WaitGroup  // the connections that may still be given to them
	retired      chan struct{}   // closed when they get no further connections
}

// maxEngineSets bounds the engines of an acceptor, because the owner of a Gateway can change its settings without end.
const maxEngineSets = 8

// plannedPort returns what the plan has for the sockets with or without TLS; nil if it no longer has them.
func (a *acceptor) plannedPort(secure bool) *table.Port {
	if a.gateway == nil {
		return a.entry.plan().Port(route.IngressPort(secure))
	}
	return filter.LookupPort(a.entry.plan(), a.gateway, secure)
}

// proxyConfig returns the settings that count for new connections; nil if there are none.
func (a *acceptor) proxyConfig(secure bool) *model.ProxyConfig {
	if port := a.plannedPort(secure); port != nil {
		return port.Controller
	}
	return nil
}

// enginesFor returns the engines for some settings, and starts them when they are first needed. The caller must
// call Done of their opening.
func (a *acceptor) enginesFor(c model.ClientTimeouts) *engineSet {
	a.mu.Lock()
	defer a.mu.Unlock()

	if e := a.enginesByTimeouts[c]; e != nil {
		e.pendingConns.Add(1)
		return e
	}

	if len(a.enginesByTimeouts) == maxEngineSets {
		for _, e := range a.enginesByTimeouts {
			close(e.retired)
		}
		clear(a.enginesByTimeouts)
	}

	cfg := &a.server.cfg
	chain := a.entry.chain
	silence := cfg.Timeouts.ClientIO
	idle := cmp.Or(c.Idle, cfg.Timeouts.Idle)
	head := cmp.Or(c.Header, silence)
	window := cfg.Budget.HTTP2Window()
	e := &engineSet{tls: newTLSTerminator(a.entry.plan, cfg.DefaultCertificate, a.server.stapler), retired: make(chan struct{})}
	if c.DisableHTTP2 {
		e.tls.config.NextProtos = []string{"http/1.1"}
	}

	a.enginesByTimeouts[c] = e
	e.pendingConns.Add(1)
	if cfg.Engine == route.EngineStandard {
		e.netHTTP = nethttp.NewServer(a.connCtx, chain, head, silence, idle, window, a.rejectionCounter(), cfg.Log)
		e.tls.needsRawTLSConn = true
		a.onShutdown(e, func(linger time.Duration, awaitAdded func()) { e.netHTTP.Shutdown(a.connCtx, linger, awaitAdded) })
		return e
	}

	e.http1 = &http1.Server{
		Handler:           chain,
		ReadHeaderTimeout: head,
		IOTimeout:         silence,
		IdleTimeout:       idle,
		Log:               cfg.Log,
		Rejections:        a.rejectionCounter(),
	}

	e.http2 = &http2.Server{
		Handler:           chain,
		ReadHeaderTimeout: head,
		WriteTimeout:      silence,
		IdleTimeout:       idle,
		Window:            window,
		Log:               cfg.Log,
		Rejections:        a.rejectionCounter(),
	}

	a.onShutdown(e, func(linger time.Duration, _ func()) { e.http1.Shutdown(a.connCtx, linger, shutdownSetupTimeout) })
	a.onShutdown(e, func(linger time.Duration, _ func()) { e.http2.Shutdown(a.connCtx, linger, shutdownSetupTimeout) })
	return e
}

func (a *acceptor) rejectionCounter() *message.RejectionCounter {
	return a.entry.chain.Metrics.Rejections(a.gateway != nil)
}

// onShutdown calls shutdown as soon as the engines are retired, or the acceptor stops, which then waits for it.
func (a *acceptor) onShutdown(e *engineSet, shutdown func(linger time.Duration, awaitAdded func())) {
	a.engineWG.Go(func() {
		select {
		case <-a.stopping:
			shutdown(a.lingerTimeout, a.setupWG.Wait)
		case <-e.retired:
			shutdown(defaultLingerTimeout, e.pendingConns.Wait)
		}
	})
}
