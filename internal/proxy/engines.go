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

// engineSet holds a TLS terminator and HTTP servers ("engines") that share the same client timeouts. When the timeouts
// change, new connections get a new set, and open connections stay with their old one.
type engineSet struct {
	tls          *tlsTerminator
	http1        *http1.Server
	http2        *http2.Server
	netHTTP      *nethttp.Server // if set, it replaces http1 and http2
	pendingConns sync.WaitGroup  // connections in setup that may still be handed to this set
	retired      chan struct{}   // closed to shut this set down while the acceptor keeps running
}

// maxEngineSets limits the engine sets of an acceptor. Each new combination of client timeouts starts a set, and the
// owner of a Gateway can change the timeouts any number of times.
const maxEngineSets = 8

// plannedPort returns the plan's entry for the acceptor's TLS or plain-text port, or nil if the plan no longer has it.
func (a *acceptor) plannedPort(useTLS bool) *table.Port {
	if a.gateway == nil {
		return a.entryPoint.plan().Port(route.IngressPort(useTLS))
	}
	return filter.LookupGatewayPort(a.entryPoint.plan(), a.gateway, useTLS)
}

// proxyConfig returns the settings for new connections on the TLS or plain-text port, or nil if there are none.
func (a *acceptor) proxyConfig(useTLS bool) *model.ProxyConfig {
	if port := a.plannedPort(useTLS); port != nil {
		return port.ProxyConfig
	}
	return nil
}

// enginesFor returns the engine set for the given timeouts, and starts it on first use. The caller must call
// pendingConns.Done on the result.
func (a *acceptor) enginesFor(timeouts model.ClientTimeouts) *engineSet {
	a.mu.Lock()
	defer a.mu.Unlock()

	if engines := a.enginesByTimeouts[timeouts]; engines != nil {
		engines.pendingConns.Add(1)
		return engines
	}

	// At the limit, retire all sets. Their servers shut down gracefully, and new connections start new sets.
	if len(a.enginesByTimeouts) == maxEngineSets {
		for _, old := range a.enginesByTimeouts {
			close(old.retired)
		}
		clear(a.enginesByTimeouts)
	}

	engines := &engineSet{
		tls:     newTLSTerminator(a.entryPoint.plan, a.server.cfg.DefaultCertificate, a.server.stapler),
		retired: make(chan struct{}),
	}
	if timeouts.DisableHTTP2 {
		engines.tls.defaultConfig.NextProtos = []string{"http/1.1"}
	}
	a.enginesByTimeouts[timeouts] = engines
	engines.pendingConns.Add(1)

	a.startHTTPServers(engines, timeouts)
	return engines
}

// startHTTPServers creates the HTTP servers of a new engine set, and registers them for shutdown.
func (a *acceptor) startHTTPServers(engines *engineSet, timeouts model.ClientTimeouts) {
	cfg := &a.server.cfg
	ioTimeout := cfg.Timeouts.ClientIO
	idleTimeout := cmp.Or(timeouts.Idle, cfg.Timeouts.Idle)
	headerTimeout := cmp.Or(timeouts.Header, ioTimeout)
	window := cfg.Budget.HTTP2Window()

	// With EngineStandard, net/http serves both HTTP/1 and HTTP/2. Otherwise minato's own servers do.
	if cfg.Engine == route.EngineStandard {
		engines.netHTTP = nethttp.NewServer(a.connCtx, a.entryPoint.chain, headerTimeout, ioTimeout, idleTimeout, window,
			a.rejectionCounter(), cfg.Log)
		engines.tls.needsRawTLSConn = true
		a.registerShutdown(engines, func(linger time.Duration, waitForPending func()) {
			engines.netHTTP.Shutdown(a.connCtx, linger, waitForPending)
		})
		return
	}

	engines.http1 = &http1.Server{
		Handler:           a.entryPoint.chain,
		ReadHeaderTimeout: headerTimeout,
		IOTimeout:         ioTimeout,
		IdleTimeout:       idleTimeout,
		Log:               cfg.Log,
		Rejections:        a.rejectionCounter(),
	}
	engines.http2 = &http2.Server{
		Handler:           a.entryPoint.chain,
		ReadHeaderTimeout: headerTimeout,
		WriteTimeout:      ioTimeout,
		IdleTimeout:       idleTimeout,
		Window:            window,
		Log:               cfg.Log,
		Rejections:        a.rejectionCounter(),
	}

	a.registerShutdown(engines, func(linger time.Duration, _ func()) {
		engines.http1.Shutdown(a.connCtx, linger, shutdownSetupTimeout)
	})
	a.registerShutdown(engines, func(linger time.Duration, _ func()) {
		engines.http2.Shutdown(a.connCtx, linger, shutdownSetupTimeout)
	})
}

func (a *acceptor) rejectionCounter() *message.RejectionCounter {
	return a.entryPoint.chain.Metrics.Rejections(a.gateway != nil)
}

// registerShutdown calls shutdown in the background once the engine set is retired or the acceptor stops. The
// waitForPending argument blocks until the last connection has been handed to the set.
func (a *acceptor) registerShutdown(engines *engineSet, shutdown func(linger time.Duration, waitForPending func())) {
	a.engineWG.Go(func() {
		select {
		case <-a.stopping:
			shutdown(a.lingerTimeout, a.setupWG.Wait)
		case <-engines.retired:
			shutdown(defaultLingerTimeout, engines.pendingConns.Wait)
		}
	})
}
