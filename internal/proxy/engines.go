package proxy

import (
	"cmp"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/http1"
	"minato/internal/proxy/nethttp"
	"minato/internal/route"
)

// engines serve the connections that were accepted with the same settings. A connection keeps them until it ends.
type engines struct {
	tls      *terminator
	own      *http1.Server
	standard *nethttp.Server
}

// controller returns the class whose settings count for new connections; nil if there is none.
func (a *acceptor) controller() *model.Controller {
	if a.gateway != nil {
		return nil
	}
	return a.front.plan().Port(route.IngressPort(false)).Controller
}

// enginesFor returns the engines for some settings, and starts them when they are first needed. They run until stop.
func (a *acceptor) enginesFor(c model.Connections) *engines {
	a.mu.Lock()
	defer a.mu.Unlock()
	if e := a.engines[c]; e != nil {
		return e
	}
	cfg, chain := &a.server.cfg, a.front.chain
	silence, idle := cfg.Timeouts.Client, cmp.Or(c.Idle, cfg.Timeouts.Idle)
	head := cmp.Or(c.Head, silence)
	e := &engines{tls: newTerminator(a.front.plan, cfg.Default, a.server.staples),
		own:      &http1.Server{Handler: chain, Head: head, Silence: silence, Idle: idle, Log: cfg.Log},
		standard: nethttp.NewServer(a.life, chain, head, silence, idle, cfg.Log)}
	if c.NoHTTP2 {
		e.tls.config.NextProtos = []string{"http/1.1"}
	}
	a.engines[c] = e
	a.atStop(func(linger time.Duration) { e.own.Shutdown(a.life, linger, lastOpening) })
	a.atStop(func(linger time.Duration) { e.standard.Shutdown(a.life, linger, a.unopened.Wait) })
	return e
}

// atStop calls shutdown as soon as the acceptor stops, which then waits for it.
func (a *acceptor) atStop(shutdown func(linger time.Duration)) {
	a.running.Go(func() {
		<-a.stopping
		shutdown(a.linger)
	})
}
