// Package drain decides when an open connection ends: after the drain timeout of its Service, or when the node of its
// backend is dead. It does no I/O and reads no clock. Package drainer carries out its decisions.
package drain

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// Timers decides when open connections end, for the kernel and for the HTTP proxy. There are three rules:
//
//   - With DrainAnnotation, connections end when their backend has not been in use for that time.
//   - TCP connections end when their backend is not serving, and two witnesses say that its node is dead.
//   - UDP and SCTP flows end when their backend's node has been silent for StallGracePeriod, and another backend is ready.
//
// Every timer starts when Drains first sees its cause, so a restart of the process never shortens one. The caller
// provides the time, and must not use Drains from two goroutines at once.
type Timers struct {
	keepDeadNodeConns  bool
	snapshot           *model.Snapshot
	suspects           suspectNodes
	services           map[model.ServiceName]*serviceState // those with the annotation, or with a backend that is down or stalled
	servicesWithShares map[model.ServiceName]bool          // the Services with shares
	nextClose          model.ScheduledClose                // none that has yet to be swept is earlier
}

// serviceState is the state of one Service.
type serviceState struct {
	timeout          *time.Duration
	trackingSince    time.Time        // when the timers of unknown backends have started
	ownFrontends     []model.Frontend // where connections to unknown backends count as the Service's own; see watch
	newFrontends     []model.Frontend // until the first sweep: where such connections are those of a deleted Service
	timeoutChangedAt time.Time        // when timeout got its value
	active           map[model.BackendKey]*model.Backend
	draining         map[model.BackendKey]backendTimer
	down             map[model.BackendKey]backendTimer // not serving, or removed while their node was a suspect
	stalled          map[model.BackendKey]backendTimer // of UDP or SCTP, and avoided because their node is silent
	stallGracePeriod time.Duration                     // for the stalled ones
	sweptAt          time.Time                         // connections have ended if they were due then
}

// backendTimer says since when a backend is unused, down or stalled.
type backendTimer struct {
	since     time.Time
	pod, node string
	removed   bool
}

// NewTimers returns Drains without Services. keepDead turns off the rules for dead and silent nodes.
func NewTimers(keepDead bool) *Timers {
	return &Timers{
		keepDeadNodeConns:  keepDead,
		snapshot:           model.EmptySnapshot(),
		suspects:           suspectNodes{},
		services:           map[model.ServiceName]*serviceState{},
		servicesWithShares: map[model.ServiceName]bool{},
	}
}

// Snapshot returns that of the last Update.
func (all *Timers) Snapshot() *model.Snapshot { return all.snapshot }

// Update starts and stops the timers for a complete snapshot.
func (all *Timers) Update(next *model.Snapshot, now time.Time) {
	changes := model.Diff(all.snapshot, next)
	witnessed := all.suspects.update(all.snapshot, next, changes.NodeChanges, now)
	for _, c := range changes.Services {
		delete(all.servicesWithShares, c.Name)
		if c.New == nil {
			delete(all.services, c.Name)
			continue
		}
		if len(c.New.Shares) > 0 {
			all.servicesWithShares[c.Name] = true
		}

		d := cmp.Or(all.services[c.Name], new(serviceState))
		if d.timeout == nil && c.New.DrainTimeout != nil {
			d.startTracking(c, all.snapshot.Revision == 0, now)
		}

		d.updateDraining(c.New, next.Node, now)
		if !all.keepDeadNodeConns {
			d.updateDown(c, all.suspects, now)
			d.updateStalled(c.New, next.Node, now)
		}
		all.scheduleService(c.Name, d)
	}

	if witnessed {
		all.scheduleAll()
	}
	all.snapshot = next
}

// startTracking starts the timers of the backends that have left before the annotation or this process came. Conntrack does not
// say whose the removed ones were, and an address may still have the connections of its former Service. So external
// addresses and new Services count only at the start of a process, which has no other way to finish a drain.
func (d *serviceState) startTracking(c model.ServiceChange, starting bool, now time.Time) {
	d.trackingSince = now
	d.draining = map[model.BackendKey]backendTimer{}
	d.active = map[model.BackendKey]*model.Backend{}
	for b := range c.New.AllBackends() {
		d.active[b.Key()] = b
	}

	d.ownFrontends, d.newFrontends = nil, nil
	for _, f := range c.New.Frontends {
		isNew := c.Old == nil || !slices.Contains(c.Old.Frontends, f)
		switch {
		case starting:
			d.ownFrontends = append(d.ownFrontends, f)
		case f.Kind.IsExternal():
		case !isNew:
			d.ownFrontends = append(d.ownFrontends, f)
		case f.Protocol == model.TCP:
			d.newFrontends = append(d.newFrontends, f)
		}
	}
}

func (d *serviceState) updateDraining(s *model.Service, n *model.Node, now time.Time) {
	switch {
	case s.DrainTimeout == nil:
		d.timeout = nil
		d.active = nil
		d.draining = nil
		d.newFrontends = nil
		return
	case d.timeout == nil || *d.timeout != *s.DrainTimeout:
		d.timeoutChangedAt = now
	}

	used := s.ActiveBackends(n)
	for key, b := range d.active {
		if used[key] == nil {
			d.draining[key] = backendTimer{since: now, pod: b.Pod}
		}
	}

	for key := range used {
		delete(d.draining, key)
	}

	d.timeout = s.DrainTimeout
	d.active = used
}

// isDown reports whether a backend is not serving. Slices that mirror Endpoints only have the condition Ready.
func isDown(b *model.Backend) bool { return !b.Serving || (!b.Ready && !b.Terminating) }

// updateDown also remembers removed backends, because a database's operator may move its label before the node counts
// as dead.
func (d *serviceState) updateDown(c model.ServiceChange, nodes suspectNodes, now time.Time) {
	note := func(b *model.Backend, removed bool) {
		if b.Protocol != model.TCP || b.NodeName == "" {
			return
		}
		if d.down == nil {
			d.down = map[model.BackendKey]backendTimer{}
		}
		gone := backendTimer{now, b.Pod, b.NodeName, removed}
		if old := d.down[b.Key()]; old.node == gone.node {
			gone.since = old.since
		}
		d.down[b.Key()] = gone
	}
	if c.Old != nil && len(nodes)+len(d.down) > 0 {
		for b := range c.Old.AllBackends() {
			if _, suspect := nodes[b.NodeName]; suspect || isDown(b) {
				note(b, true) // unless the loops below find it again
			}
		}
	}

	for b := range c.New.AllBackends() {
		if isDown(b) {
			note(b, false)
		}
	}

	for b := range c.New.AllBackends() {
		if !isDown(b) && len(d.down) > 0 {
			delete(d.down, b.Key())
		}
	}
}

// updateStalled finds the backends whose flows would go elsewhere if they began now, because a node is silent. Their
// clients never notice that by themselves.
func (d *serviceState) updateStalled(s *model.Service, n *model.Node, now time.Time) {
	before := d.stalled
	d.stalled, d.stallGracePeriod = nil, s.StallGracePeriod()
	if len(s.DeadNodes) == 0 {
		return
	}

	d.stalled = map[model.BackendKey]backendTimer{}
	unheard := s.DeadNodeFilter(n, s.AllBackends())
	for b := range s.AllBackends() {
		if b.Protocol == model.TCP || !unheard(b) {
			continue
		}
		gone := backendTimer{since: now, pod: b.Pod, node: b.NodeName}
		if old := before[b.Key()]; old.node == gone.node {
			gone.since = old.since
		}
		d.stalled[b.Key()] = gone
	}
}

// scheduleService forgets what no longer matters about a Service, and makes sure that Next is not after its first Ending.
func (all *Timers) scheduleService(name model.ServiceName, d *serviceState) {
	maps.DeleteFunc(d.draining, func(_ model.BackendKey, gone backendTimer) bool { return d.drainTimeoutClose(gone).IsDue(d.sweptAt) })
	maps.DeleteFunc(d.down, func(_ model.BackendKey, gone backendTimer) bool {
		_, suspect := all.suspects[gone.node]
		return gone.removed && (!suspect || all.confirmedDeadClose(gone).IsDue(d.sweptAt))
	})
	if d.timeout == nil && len(d.down) == 0 && len(d.stalled) == 0 {
		delete(all.services, name)
		return
	}
	all.services[name], all.nextClose = d, all.nextClose.Earlier(all.earliestPendingClose(d))
}

func (all *Timers) scheduleAll() {
	all.nextClose = model.ScheduledClose{}
	for name, d := range all.services {
		all.scheduleService(name, d)
	}
}

func (d *serviceState) drainTimeoutClose(gone backendTimer) model.ScheduledClose {
	return model.ScheduledClose{model.CloseDrainTimeout, laterOf(gone.since.Add(*d.timeout), d.timeoutChangedAt), gone.pod}
}

func (all *Timers) confirmedDeadClose(gone backendTimer) model.ScheduledClose {
	if at, dead := all.suspects[gone.node].confirmedDeadAt(); dead {
		return model.ScheduledClose{model.CloseDeadNode, laterOf(at, gone.since), gone.pod}
	}
	return model.ScheduledClose{}
}

// stalledClose returns the Ending of a stalled backend.
func (all *Timers) stalledClose(d *serviceState, gone backendTimer) model.ScheduledClose {
	silent := all.suspects[gone.node].deadSince
	if silent.IsZero() {
		return model.ScheduledClose{}
	}
	at := laterOf(silent.Add(d.stallGracePeriod), gone.since)
	if d.stallGracePeriod < model.StallGracePeriod {
		at = laterOf(at, d.timeoutChangedAt)
	}
	return model.ScheduledClose{model.CloseDeadNode, at, gone.pod}
}

// earliestPendingClose returns the earliest Ending of a Service that has yet to be swept.
func (all *Timers) earliestPendingClose(d *serviceState) (first model.ScheduledClose) {
	add := func(e model.ScheduledClose) {
		if !e.IsDue(d.sweptAt) {
			first = first.Earlier(e)
		}
	}
	if d.timeout != nil {
		add(d.drainTimeoutClose(backendTimer{since: d.trackingSince}))
	}
	if len(d.newFrontends) > 0 {
		// this sweep only looks for inherited connections
		add(model.ScheduledClose{Reason: model.CloseDrainTimeout, At: d.trackingSince})
	}

	for _, gone := range d.stalled {
		add(all.stalledClose(d, gone))
	}

	for _, gone := range d.draining {
		add(d.drainTimeoutClose(gone))
	}

	for _, gone := range d.down {
		add(all.confirmedDeadClose(gone))
	}
	return first
}

// NextDeadline returns the time after which Due may have Services. It is zero if no timer runs.
func (all *Timers) NextDeadline() time.Time { return all.nextClose.At }

// DueServices returns the Services that may have connections to end. It leaves out those that are not programmed yet,
// because their clients would connect to the same backends again.
//
// admit is asked for the namespace of each Service whose own timer has expired, and may postpone it. The Services of
// TCPRoutes and UDPRoutes follow their backends' Services without that question.
func (all *Timers) DueServices(now time.Time, held func(model.ServiceName) bool,
	admit func(namespace string) bool) map[model.ServiceName]*model.Service {
	due := map[model.ServiceName]*model.Service{}
	for name, d := range all.services {
		if all.earliestPendingClose(d).IsDue(now) && !held(name) && admit(name.Namespace) {
			due[name] = all.snapshot.Service(name)
		}
	}

	for name := range all.servicesWithShares {
		s := all.snapshot.Service(name)
		for _, shares := range s.Shares {
			if !held(name) && slices.ContainsFunc(shares, func(o model.ServiceShare) bool { return due[o.Service] != nil }) {
				due[name] = s
			}
		}
	}
	return due
}

// MarkSwept records that the connections of some Services have ended, as far as they were due at a time.
func (all *Timers) MarkSwept(services map[model.ServiceName]*model.Service, at time.Time) {
	for name := range services {
		d := all.services[name]
		if d == nil {
			continue
		}
		d.sweptAt = laterOf(d.sweptAt, at)
		if d.trackingSince.Before(at) {
			d.newFrontends = nil // from now on, the backends that have left are forgotten
		}
	}
	all.scheduleAll()
}

// ScheduledClose returns when a connection ends, if nothing changes.
func (all *Timers) ScheduledClose(c model.Connection) model.ScheduledClose {
	e := all.knownBackendClose(c.Service, c.BackendKey)
	if d := all.services[c.Service]; d.isUnknownBackend(c.BackendKey) && !c.Inherited {
		if c.Via == (model.Frontend{}) || slices.Contains(d.ownFrontends, c.Via) {
			e = e.Earlier(d.drainTimeoutClose(backendTimer{since: d.trackingSince}))
		}
	}
	if all.servicesWithShares[c.Service] {
		e = e.Earlier(all.sharedBackendClose(c))
	}
	return e
}

// isUnknownBackend reports whether a Service has a drain timeout, and has neither a backend nor a record of its departure.
func (d *serviceState) isUnknownBackend(key model.BackendKey) bool {
	if d == nil || d.timeout == nil {
		return false
	}
	_, left := d.draining[key]
	return d.active[key] == nil && !left
}

// PredatesService reports whether a connection is certain to be older than the Service that has its ClusterIP now:
// Drains has seen the Service get the address, and every backend since then, and the connection leads to none of them.
// This proof needs no clock, but it is possible only until the Service's first sweep.
func (all *Timers) PredatesService(c model.Connection) bool {
	d := all.services[c.Service]
	if !d.isUnknownBackend(c.BackendKey) || all.servicesWithShares[c.Service] {
		return false
	}
	return slices.Contains(d.newFrontends, c.Via)
}

// knownBackendClose returns the Ending of a backend whose departure from a Service was seen.
func (all *Timers) knownBackendClose(service model.ServiceName, key model.BackendKey) (e model.ScheduledClose) {
	if d := all.services[service]; d != nil {
		e = all.confirmedDeadClose(d.down[key])
		if gone, ok := d.draining[key]; ok {
			e = e.Earlier(d.drainTimeoutClose(gone))
		}
		e = e.Earlier(all.stalledClose(d, d.stalled[key]))
	}
	return e
}

// sharedBackendClose lets the connection of a TCPRoute or UDPRoute follow the Services that the route names. Conntrack does not
// say which of them it has gone through, so it stays if one of them keeps the backend.
func (all *Timers) sharedBackendClose(c model.Connection) (e model.ScheduledClose) {
	var keeping []model.ServiceShare
	for _, share := range all.snapshot.Service(c.Service).Shares[c.Via.PortName] {
		switch own := all.knownBackendClose(share.Service, c.BackendKey); {
		case share.Target == nil:
		case own.Reason == "":
			keeping = append(keeping, share)
		case own.At.After(e.At):
			e = own
		}
	}

	for i := 0; i < len(keeping) && e.Reason != ""; i++ {
		for b := range keeping[i].Target.Backends(keeping[i].PortName, c.Protocol) {
			if b.Addr == c.Backend {
				return model.ScheduledClose{}
			}
		}
	}
	return e
}

// DrainingCount counts the backends whose drain timeout is running.
func (all *Timers) DrainingCount() (n int) {
	for _, d := range all.services {
		n += len(d.draining)
	}
	return n
}
