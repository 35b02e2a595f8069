package upstream

import (
	"errors"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/wake"
)

// A client that gives up proves nothing about its backend: its deadline may be short, or the backend's packets may be
// dropped. So the proxy connects to that backend by itself, with the whole timeout, and only this probe can eject it.

// The values of Endpoint.health. Any response makes an endpoint healthy.
const (
	healthOK = iota
	healthSuspect
	healthEjected
)

// probeDelay spares a backend the probe if it answers other requests.
const probeDelay = time.Second

// startProbing probes an endpoint after a request has ended there without a response. route may be nil.
func (p *Pool) startProbing(e *Endpoint, route *model.ObjectRef) {
	e.health.CompareAndSwap(healthOK, healthSuspect)
	if e.probing.Swap(true) {
		return
	}
	go func() { // ends with the Dialer's Life at the latest
		defer e.probing.Store(false)
		for pause := probeDelay; wake.Sleep(p.dialer.BaseContext, pause) == nil && e.needsProbe(); pause = avoidInterval {
			p.probeEndpoint(e, route)
		}
	}()
}

func (e *Endpoint) needsProbe() bool {
	return e.health.Load() != healthOK && e.inFlight.Load() < retiredBit
}

func (p *Pool) probeEndpoint(e *Endpoint, route *model.ObjectRef) {
	d := p.dialer
	conn, err := d.dialTCP(d.BaseContext, nil, destination{addr: e.Addr}, p.Upstream)
	switch {
	case err == nil:
		conn.Close()
		e.health.Store(healthOK)
	case d.BaseContext.Err() == nil && !errors.Is(err, connlimit.ErrBudgetExhausted) && e.needsProbe():
		e.health.Store(healthEjected)
		e.transport.CloseIdle() // after its return, these would still wait for their next retransmission
		if d.OnEject != nil {
			d.OnEject(route, p, e.Addr, err)
		}
	}
}

func (e *Endpoint) isEjected() bool { return e.health.Load() == healthEjected }

// chooseReachable is choose, but takes an ejected endpoint only if there is no other.
func (p *Preference) chooseReachable(endpoints, tried []*Endpoint) *Endpoint {
	e := p.chooseEndpoint(endpoints, tried)
	if e != nil && e.isEjected() {
		if other := p.chooseEndpoint(slices.DeleteFunc(slices.Clone(endpoints), (*Endpoint).isEjected), tried); other != nil {
			return other
		}
	}
	return e
}
