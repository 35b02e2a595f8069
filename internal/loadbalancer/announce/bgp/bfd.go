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

// bfdPatience is how long BFD may take to come up.
const bfdPatience = 10 * time.Second

// detector keeps the BFD session of a peer in line with its profile and its path. The BFD session outlasts connections,
// because some routers accept one only while BFD is up.
type detector struct {
	ports  *bfd.Listeners
	failed func(error)

	mu      sync.Mutex
	profile *model.BFDProfile // nil: no BFD
	path    bfd.Config        // zero before the first attempt to connect, and after stop
	running bfd.Config
	session *bfd.Session
	started time.Time
	err     error // why there is no session
}

func (d *detector) setProfile(p *model.BFDProfile) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.profile = p
	if p == nil {
		d.reconcile(bfd.StopAdminDown)
	} else {
		d.reconcile(bfd.StopForHandover)
	}
}

func (d *detector) setPath(path bfd.Config) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.path = path
	d.reconcile(bfd.StopAdminDown)
}

// stop ends BFD together with its BGP session.
func (d *detector) stop(why ending) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.path = bfd.Config{}
	switch why {
	case dying:
		d.reconcile(bfd.StopSilently)
	case restarting, reconfigured:
		d.reconcile(bfd.StopForHandover)
	default:
		d.reconcile(bfd.StopAdminDown)
	}
}

// reconcile replaces the session if it has other settings. how ends the old one.
func (d *detector) reconcile(how bfd.StopMode) {
	var wanted bfd.Config
	if d.profile != nil && d.path.Remote.IsValid() {
		wanted = d.path
		wanted.Profile = *d.profile
	}
	if wanted == d.running {
		return
	}
	if d.session != nil {
		d.session.Stop(how)
	}

	d.running = wanted
	d.session = nil
	d.err = nil
	if wanted.Remote.IsValid() {
		d.start()
	}
}

// start tries until the port is free. The BFD daemon of the last speaker may have it a little longer.
func (d *detector) start() {
	d.session, d.err = d.ports.StartSession(d.running, d.failed)
	if d.err == nil {
		d.started = time.Now()
		return
	}
	failed := d.err
	time.AfterFunc(retryMax, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.err == failed {
			d.start()
		}
	})
}

// state is that of status.BGPSession.
func (d *detector) state() string {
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

// problem says why BFD does not guard a BGP session. If BFD fails, that session ends, so BFD has not been up in it.
func (d *detector) problem(bgp status.BGPSession) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.err != nil:
		return d.err.Error()
	case bgp.Up && d.session != nil && !d.session.IsUp() && min(time.Since(d.started),
		time.Since(bgp.Since)) > bfdPatience:
		return fmt.Sprintf("BFD does not come up at UDP port %d; check the router's BFD, ebgpMultiHop on both sides, "+
			"and firewalls", d.running.Port())
	}
	return ""
}
