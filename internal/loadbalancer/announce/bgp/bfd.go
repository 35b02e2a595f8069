//go:build linux

package bgp

import (
	"fmt"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/model"
)

// bfdStartTimeout is how long BFD may take to come up.
const bfdStartTimeout = 10 * time.Second

// bfdMonitor keeps the BFD session of a peer in line with its profile and its path. The BFD session outlasts connections,
// because some routers accept one only while BFD is up.
type bfdMonitor struct {
	listeners *bfd.Listeners
	onFailure func(error)

	mu           sync.Mutex
	profile      *model.BFDProfile // nil: no BFD
	path         bfd.Config        // zero before the first attempt to connect, and after stop
	activeConfig bfd.Config
	session      *bfd.Session
	startedAt    time.Time
	err          error // why there is no session
}

func (d *bfdMonitor) setProfile(p *model.BFDProfile) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.profile = p
	if p == nil {
		d.reconcileSession(bfd.StopAdminDown)
	} else {
		d.reconcileSession(bfd.StopForHandover)
	}
}

func (d *bfdMonitor) setPath(path bfd.Config) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.path = path
	d.reconcileSession(bfd.StopAdminDown)
}

// stop ends BFD together with its BGP session.
func (d *bfdMonitor) stop(why stopReason) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.path = bfd.Config{}
	switch why {
	case stopSilent:
		d.reconcileSession(bfd.StopSilently)
	case stopRestart, stopReconfigured:
		d.reconcileSession(bfd.StopForHandover)
	default:
		d.reconcileSession(bfd.StopAdminDown)
	}
}

// reconcileSession replaces the session if it has other settings. how ends the old one.
func (d *bfdMonitor) reconcileSession(how bfd.StopMode) {
	var wanted bfd.Config
	if d.profile != nil && d.path.Remote.IsValid() {
		wanted = d.path
		wanted.Profile = *d.profile
	}
	if wanted == d.activeConfig {
		return
	}
	if d.session != nil {
		d.session.Stop(how)
	}

	d.activeConfig = wanted
	d.session = nil
	d.err = nil
	if wanted.Remote.IsValid() {
		d.startSession()
	}
}

// startSession tries until the port is free. The BFD daemon of the last speaker may have it a little longer.
func (d *bfdMonitor) startSession() {
	d.session, d.err = d.listeners.StartSession(d.activeConfig, d.onFailure)
	if d.err == nil {
		d.startedAt = time.Now()
		return
	}
	failed := d.err
	time.AfterFunc(maxRetryDelay, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.err == failed {
			d.startSession()
		}
	})
}

// sessionState is that of status.BGPSession.
func (d *bfdMonitor) sessionState() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.profile == nil:
		return ""
	case d.session != nil && d.session.IsUp():
		return "up"
	}
	return "down"
}

// describeProblem says why BFD does not guard a BGP session. If BFD fails, that session ends, so BFD has not been up in it.
func (d *bfdMonitor) describeProblem(bgp status.BGPSession) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.err != nil:
		return d.err.Error()
	case bgp.Up && d.session != nil && !d.session.IsUp() && min(time.Since(d.startedAt),
		time.Since(bgp.Since)) > bfdStartTimeout:
		return fmt.Sprintf("BFD does not come up at UDP port %d; check the router's BFD, ebgpMultiHop on both sides, "+
			"and firewalls", d.activeConfig.Port())
	}
	return ""
}
