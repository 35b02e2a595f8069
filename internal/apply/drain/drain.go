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
	keepDead bool
	seen     *model.Snapshot
	nodes    suspects
	services map[model.ServiceName]*drain // those with the annotation, or with a backend that is down or stalled
	sharing  map[model.ServiceName]bool   // the Services with shares
	next     model.ScheduledClose         // none that has yet to be swept is earlier
}

// drain is the state of one Service.
type drain struct {
	timeout   *time.Duration
	annotated time.Time        // when the timers of unknown backends have started
	unknownAt []model.Frontend // where connections to unknown backends count as the Service's own; see watch
	newAt     []model.Frontend // until the first sweep: where such connections are those of a deleted Service
	retimed   time.Time        // when timeout got its value
	used      map[model.BackendKey]*model.Backend
	unused    map[model.BackendKey]departure
	down      map[model.BackendKey]departure // not serving, or removed while their node was a suspect
	stalled   map[model.BackendKey]departure // of UDP or SCTP, and avoided because their node is silent
	grace     time.Duration                  // for the stalled ones
	swept     time.Time                      // connections have ended if they were due then
}

// departure says since when a backend is unused, down or stalled.
type departure struct {
	since     time.Time
	pod, node string
	removed   bool
}

// NewTimers returns Drains without Services. keepDead turns off the rules for dead and silent nodes.
func NewTimers(keepDead bool) *Timers {
	return &Timers{
		keepDead: keepDead,
		seen:     model.EmptySnapshot(),
		nodes:    suspects{},
		services: map[model.ServiceName]*drain{},
		sharing:  map[model.ServiceName]bool{},
	}
}

// Snapshot returns that of the last Update.
func (all *Timers) Snapshot() *model.Snapshot { return all.seen }

// Update starts and stops the timers for a complete snapshot.
func (all *Timers) Update(next *model.Snapshot, now time.Time) {
	changes := model.Diff(all.seen, next)
	witnessed := all.nodes.update(all.seen, next, changes.NodeChanges, now)
	for _, c := range changes.Services {
		delete(all.sharing, c.Name)
		if c.New == nil {
			delete(all.services, c.Name)
			continue
		}
		if len(c.New.Shares) > 0 {
			all.sharing[c.Name] = true
		}

		d := cmp.Or(all.services[c.Name], new(drain))
		if d.timeout == nil && c.New.DrainTimeout != nil {
			d.watch(c, all.seen.Revision == 0, now)
		}

		d.updateUnused(c.New, next.Node, now)
		if !all.keepDead {
			d.updateDown(c, all.nodes, now)
			d.updateStalled(c.New, next.Node, now)
		}
		all.schedule(c.Name, d)
	}

	if witnessed {
		all.scheduleAll()
	}
	all.seen = next
}

// watch starts the timers of the backends that have left before the annotation or this process came. Conntrack does not
// say whose the removed ones were, and an address may still have the connections of its former Service. So external
// addresses and new Services count only at the start of a process, which has no other way to finish a drain.
func (d *drain) watch(c model.ServiceChange, starting bool, now time.Time) {
	d.annotated = now
	d.unused = map[model.BackendKey]departure{}
	d.used = map[model.BackendKey]*model.Backend{}
	for b := range c.New.AllBackends() {
		d.used[b.Key()] = b
	}

	d.unknownAt, d.newAt = nil, nil
	for _, f := range c.New.Frontends {
		isNew := c.Old == nil || !slices.Contains(c.Old.Frontends, f)
		switch {
		case starting:
			d.unknownAt = append(d.unknownAt, f)
		case f.Kind.IsExternal():
		case !isNew:
			d.unknownAt = append(d.unknownAt, f)
		case f.Protocol == model.TCP:
			d.newAt = append(d.newAt, f)
		}
	}
}

func (d *drain) updateUnused(s *model.Service, n *model.Node, now time.Time) {
	switch {
	case s.DrainTimeout == nil:
		d.timeout = nil
		d.used = nil
		d.unused = nil
		d.newAt = nil
		return
	case d.timeout == nil || *d.timeout != *s.DrainTimeout:
		d.retimed = now
	}

	used := s.ActiveBackends(n)
	for key, b := range d.used {
		if used[key] == nil {
			d.unused[key] = departure{since: now, pod: b.Pod}
		}
	}

	for key := range used {
		delete(d.unused, key)
	}

	d.timeout = s.DrainTimeout
	d.used = used
}

// isDown reports whether a backend is not serving. Slices that mirror Endpoints only have the condition Ready.
func isDown(b *model.Backend) bool { return !b.Serving || (!b.Ready && !b.Terminating) }

// updateDown also remembers removed backends, because a database's operator may move its label before the node counts
// as dead.
func (d *drain) updateDown(c model.ServiceChange, nodes suspects, now time.Time) {
	note := func(b *model.Backend, removed bool) {
		if b.Protocol != model.TCP || b.NodeName == "" {
			return
		}
		if d.down == nil {
			d.down = map[model.BackendKey]departure{}
		}
		gone := departure{now, b.Pod, b.NodeName, removed}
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
func (d *drain) updateStalled(s *model.Service, n *model.Node, now time.Time) {
	before := d.stalled
	d.stalled, d.grace = nil, s.StallGracePeriod()
	if len(s.DeadNodes) == 0 {
		return
	}

	d.stalled = map[model.BackendKey]departure{}
	unheard := s.DeadNodeFilter(n, s.AllBackends())
	for b := range s.AllBackends() {
		if b.Protocol == model.TCP || !unheard(b) {
			continue
		}
		gone := departure{since: now, pod: b.Pod, node: b.NodeName}
		if old := before[b.Key()]; old.node == gone.node {
			gone.since = old.since
		}
		d.stalled[b.Key()] = gone
	}
}

// schedule forgets what no longer matters about a Service, and makes sure that Next is not after its first Ending.
func (all *Timers) schedule(name model.ServiceName, d *drain) {
	maps.DeleteFunc(d.unused, func(_ model.BackendKey, gone departure) bool { return d.timedOut(gone).IsDue(d.swept) })
	maps.DeleteFunc(d.down, func(_ model.BackendKey, gone departure) bool {
		_, suspect := all.nodes[gone.node]
		return gone.removed && (!suspect || all.died(gone).IsDue(d.swept))
	})
	if d.timeout == nil && len(d.down) == 0 && len(d.stalled) == 0 {
		delete(all.services, name)
		return
	}
	all.services[name], all.next = d, all.next.Earlier(all.first(d))
}

func (all *Timers) scheduleAll() {
	all.next = model.ScheduledClose{}
	for name, d := range all.services {
		all.schedule(name, d)
	}
}

func (d *drain) timedOut(gone departure) model.ScheduledClose {
	return model.ScheduledClose{model.CloseDrainTimeout, later(gone.since.Add(*d.timeout), d.retimed), gone.pod}
}

func (all *Timers) died(gone departure) model.ScheduledClose {
	if at, dead := all.nodes[gone.node].deadSince(); dead {
		return model.ScheduledClose{model.CloseDeadNode, later(at, gone.since), gone.pod}
	}
	return model.ScheduledClose{}
}

// stalledOut returns the Ending of a stalled backend.
func (all *Timers) stalledOut(d *drain, gone departure) model.ScheduledClose {
	silent := all.nodes[gone.node].silent
	if silent.IsZero() {
		return model.ScheduledClose{}
	}
	at := later(silent.Add(d.grace), gone.since)
	if d.grace < model.StallGracePeriod {
		at = later(at, d.retimed)
	}
	return model.ScheduledClose{model.CloseDeadNode, at, gone.pod}
}

// first returns the earliest Ending of a Service that has yet to be swept.
func (all *Timers) first(d *drain) (first model.ScheduledClose) {
	add := func(e model.ScheduledClose) {
		if !e.IsDue(d.swept) {
			first = first.Earlier(e)
		}
	}
	if d.timeout != nil {
		add(d.timedOut(departure{since: d.annotated}))
	}
	if len(d.newAt) > 0 {
		// this sweep only looks for inherited connections
		add(model.ScheduledClose{Reason: model.CloseDrainTimeout, At: d.annotated})
	}

	for _, gone := range d.stalled {
		add(all.stalledOut(d, gone))
	}

	for _, gone := range d.unused {
		add(d.timedOut(gone))
	}

	for _, gone := range d.down {
		add(all.died(gone))
	}
	return first
}

// NextDeadline returns the time after which Due may have Services. It is zero if no timer runs.
func (all *Timers) NextDeadline() time.Time { return all.next.At }

// DueServices returns the Services that may have connections to end. It leaves out those that are not programmed yet,
// because their clients would connect to the same backends again.
//
// admit is asked for the namespace of each Service whose own timer has expired, and may postpone it. The Services of
// TCPRoutes and UDPRoutes follow their backends' Services without that question.
func (all *Timers) DueServices(now time.Time, held func(model.ServiceName) bool,
	admit func(namespace string) bool) map[model.ServiceName]*model.Service {
	due := map[model.ServiceName]*model.Service{}
	for name, d := range all.services {
		if all.first(d).IsDue(now) && !held(name) && admit(name.Namespace) {
			due[name] = all.seen.Service(name)
		}
	}

	for name := range all.sharing {
		s := all.seen.Service(name)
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
		d.swept = later(d.swept, at)
		if d.annotated.Before(at) {
			d.newAt = nil // from now on, the backends that have left are forgotten
		}
	}
	all.scheduleAll()
}

// ScheduledClose returns when a connection ends, if nothing changes.
func (all *Timers) ScheduledClose(c model.Connection) model.ScheduledClose {
	e := all.known(c.Service, c.BackendKey)
	if d := all.services[c.Service]; d.isUnknown(c.BackendKey) && !c.Inherited {
		if c.Via == (model.Frontend{}) || slices.Contains(d.unknownAt, c.Via) {
			e = e.Earlier(d.timedOut(departure{since: d.annotated}))
		}
	}
	if all.sharing[c.Service] {
		e = e.Earlier(all.ofShares(c))
	}
	return e
}

// isUnknown reports whether a Service has a drain timeout, and has neither a backend nor a record of its departure.
func (d *drain) isUnknown(key model.BackendKey) bool {
	if d == nil || d.timeout == nil {
		return false
	}
	_, left := d.unused[key]
	return d.used[key] == nil && !left
}

// PredatesService reports whether a connection is certain to be older than the Service that has its ClusterIP now:
// Drains has seen the Service get the address, and every backend since then, and the connection leads to none of them.
// This proof needs no clock, but it is possible only until the Service's first sweep.
func (all *Timers) PredatesService(c model.Connection) bool {
	d := all.services[c.Service]
	if !d.isUnknown(c.BackendKey) || all.sharing[c.Service] {
		return false
	}
	return slices.Contains(d.newAt, c.Via)
}

// known returns the Ending of a backend whose departure from a Service was seen.
func (all *Timers) known(service model.ServiceName, key model.BackendKey) (e model.ScheduledClose) {
	if d := all.services[service]; d != nil {
		e = all.died(d.down[key])
		if gone, ok := d.unused[key]; ok {
			e = e.Earlier(d.timedOut(gone))
		}
		e = e.Earlier(all.stalledOut(d, d.stalled[key]))
	}
	return e
}

// ofShares lets the connection of a TCPRoute or UDPRoute follow the Services that the route names. Conntrack does not
// say which of them it has gone through, so it stays if one of them keeps the backend.
func (all *Timers) ofShares(c model.Connection) (e model.ScheduledClose) {
	var keeping []model.ServiceShare
	for _, share := range all.seen.Service(c.Service).Shares[c.Via.PortName] {
		switch own := all.known(share.Service, c.BackendKey); {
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
		n += len(d.unused)
	}
	return n
}
