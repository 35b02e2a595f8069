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

// engines serve the connections that were accepted with the same settings. A connection keeps them until it ends.
type engines struct {
	tls      *terminator
	http1    *http1.Server
	http2    *http2.Server
	standard *nethttp.Server // nil unless it takes the place of these two
	opening  sync.WaitGroup  // the connections that may still be given to them
	retired  chan struct{}   // closed when they get no further connections
}

// maxEngines bounds the engines of an acceptor, because the owner of a Gateway can change its settings without end.
const maxEngines = 8

// port returns what the plan has for the sockets with or without TLS; nil if it no longer has them.
func (a *acceptor) port(secure bool) *table.Port {
	if a.gateway == nil {
		return a.front.plan().Port(route.IngressPort(secure))
	}
	return filter.LookupPort(a.front.plan(), a.gateway, secure)
}

// controller returns the settings that count for new connections; nil if there are none.
func (a *acceptor) controller(secure bool) *model.ProxyConfig {
	if port := a.port(secure); port != nil {
		return port.Controller
	}
	return nil
}

// enginesFor returns the engines for some settings, and starts them when they are first needed. The caller must
// call Done of their opening.
func (a *acceptor) enginesFor(c model.ClientTimeouts) *engines {
	a.mu.Lock()
	defer a.mu.Unlock()

	if e := a.engines[c]; e != nil {
		e.opening.Add(1)
		return e
	}

	if len(a.engines) == maxEngines {
		for _, e := range a.engines {
			close(e.retired)
		}
		clear(a.engines)
	}

	cfg := &a.server.cfg
	chain := a.front.chain
	silence := cfg.Timeouts.ClientIO
	idle := cmp.Or(c.Idle, cfg.Timeouts.Idle)
	head := cmp.Or(c.Header, silence)
	window := cfg.Budget.HTTP2Window()
	e := &engines{tls: newTerminator(a.front.plan, cfg.DefaultCertificate, a.server.staples), retired: make(chan struct{})}
	if c.DisableHTTP2 {
		e.tls.config.NextProtos = []string{"http/1.1"}
	}

	a.engines[c] = e
	e.opening.Add(1)
	if cfg.Engine == route.EngineStandard {
		e.standard = nethttp.NewServer(a.life, chain, head, silence, idle, window, a.refusals(), cfg.Log)
		e.tls.bare = true
		a.atEnd(e, func(linger time.Duration, awaitAdded func()) { e.standard.Shutdown(a.life, linger, awaitAdded) })
		return e
	}

	e.http1 = &http1.Server{
		Handler:           chain,
		ReadHeaderTimeout: head,
		IOTimeout:         silence,
		IdleTimeout:       idle,
		Log:               cfg.Log,
		Rejections:        a.refusals(),
	}

	e.http2 = &http2.Server{
		Handler:           chain,
		ReadHeaderTimeout: head,
		WriteTimeout:      silence,
		IdleTimeout:       idle,
		Window:            window,
		Log:               cfg.Log,
		Rejections:        a.refusals(),
	}

	a.atEnd(e, func(linger time.Duration, _ func()) { e.http1.Shutdown(a.life, linger, lastOpening) })
	a.atEnd(e, func(linger time.Duration, _ func()) { e.http2.Shutdown(a.life, linger, lastOpening) })
	return e
}

func (a *acceptor) refusals() *message.RejectionCounter {
	return a.front.chain.Metrics.Rejections(a.gateway != nil)
}

// atEnd calls shutdown as soon as the engines are retired, or the acceptor stops, which then waits for it.
func (a *acceptor) atEnd(e *engines, shutdown func(linger time.Duration, awaitAdded func())) {
	a.running.Go(func() {
		select {
		case <-a.stopping:
			shutdown(a.linger, a.unopened.Wait)
		case <-e.retired:
			shutdown(linger, e.opening.Wait)
		}
	})
}
