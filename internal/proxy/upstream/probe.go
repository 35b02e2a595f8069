package upstream

import (
	"errors"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/wake"
)

// This file ejects backends that no longer accept connections. A canceled request does not prove that, because the
// client's deadline may just be short. So the proxy then probes the backend with a TCP connection, and ejects it only
// if the probe fails.

// The values of Endpoint.health. Any response makes an endpoint healthy.
const (
	healthOK = iota
	healthSuspect
	healthEjected
)

// probeDelay is the wait before the first probe. A backend that answers another request in this time is not probed.
const probeDelay = time.Second

// startProbing marks an endpoint as suspect after a request got no response from it. It then probes the endpoint in
// the background until it is healthy or retired, or the Dialer's BaseContext is done. route may be nil.
func (p *Pool) startProbing(e *Endpoint, route *model.ObjectRef) {
	e.health.CompareAndSwap(healthOK, healthSuspect)
	alreadyProbing := e.probing.Swap(true)
	if alreadyProbing {
		return
	}

	go func() {
		defer e.probing.Store(false)

		delay := probeDelay
		for {
			err := wake.Sleep(p.dialer.BaseContext, delay)
			if err != nil || !e.needsProbe() {
				return
			}
			p.probeEndpoint(e, route)
			delay = avoidAfterDialFailure
		}
	}()
}

// probeEndpoint opens a TCP connection to e, and marks e as healthy or ejects it, depending on the result.
func (p *Pool) probeEndpoint(e *Endpoint, route *model.ObjectRef) {
	d := p.dialer
	conn, err := d.dialTCP(d.BaseContext, nil, destination{addr: e.Addr}, p.Upstream)
	if err == nil {
		conn.Close()
		e.health.Store(healthOK)
		return
	}

	// Do not eject the backend if the probe failed for a local reason, or if the backend has since recovered or left.
	isLocalFailure := d.BaseContext.Err() != nil || errors.Is(err, connlimit.ErrBudgetExhausted)
	if isLocalFailure || !e.needsProbe() {
		return
	}

	e.health.Store(healthEjected)
	e.transport.CloseIdle() // these connections would stall on TCP retransmission even after the backend is back
	if d.OnEject != nil {
		d.OnEject(route, p, e.Addr, err)
	}
}

// needsProbe reports whether the endpoint is suspect or ejected, and has not been retired.
func (e *Endpoint) needsProbe() bool {
	return e.health.Load() != healthOK && e.inFlight.Load() < retiredBit
}

func (e *Endpoint) isEjected() bool { return e.health.Load() == healthEjected }

// markHealthy clears the endpoint's failure state after a successful attempt.
func (e *Endpoint) markHealthy() {
	e.avoidUntil.Store(0)
	if e.health.Load() != healthOK { // a load is cheaper than a store
		e.health.Store(healthOK)
	}
}

// chooseReachable is like chooseEndpoint, but returns an ejected endpoint only if no other one is left.
func (p *EndpointPreference) chooseReachable(endpoints, tried []*Endpoint) *Endpoint {
	e := p.chooseEndpoint(endpoints, tried)
	if e == nil || !e.isEjected() {
		return e
	}

	reachable := slices.DeleteFunc(slices.Clone(endpoints), (*Endpoint).isEjected)
	if other := p.chooseEndpoint(reachable, tried); other != nil {
		return other
	}
	return e
}
