package dashboard

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/flows/printer"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
)

// The limits of the recorder.
const (
	// MaxLinks is the number of pairs of a workload and a port that are remembered. Failing ones may add a fifth to it.
	MaxLinks = 5000
	// maxPending limits the connections that wait for the next list: new ones, and those without an answer.
	maxPending = 5000

	linkTTL      = 10 * time.Minute // after the last connection
	maxDenialAge = time.Minute      // nodes list a denial for longer, although the policy may have been fixed
)

// errNoFlows is the error of Config.Flows for a cluster in which nothing reports connections.
var errNoFlows = errors.New("the cluster has no agents")

// linkKey names the connections from one workload to one port.
type linkKey struct {
	from model.ObjectRef
	// to is a Service. It is a client if NetworkPolicies have denied a connection to another address.
	to       model.ObjectRef
	port     uint16 // a NodePort, or a port of to
	protocol string
}

// link is what the last list with such connections has shown.
type link struct {
	linkKey
	origin        string         // of one of the connections, if possible a failing one
	addr          netip.AddrPort // its destination
	external      bool           // that is no ClusterIP
	count         int
	unanswered    int
	deniedPackets uint64    // packets
	deniedAt      time.Time // when they last became more
	recheckedAt   time.Time // when explain was last asked whether they are still denied
	nowAllowed    bool      // it has said no since then
	seenAt        time.Time
}

func (l *link) isFailing() bool { return l.deniedPackets > 0 || l.unanswered > 0 }

// traffic says who has connected to whom.
type traffic struct {
	listedAt  time.Time
	observed  bool // the nodes have reported their connections at least once
	links     []link
	workloads map[string]model.ObjectRef // by "namespace/name" of the pod
	problem   string                     // why connections may be missing
}

// handshakeKey names a connection that has no answer yet.
type handshakeKey struct{ client, frontend netip.AddrPort }

// recorder condenses connections into links. Its memory does not grow with the number of connections.
type recorder struct {
	Config
	onAllowed func() // may be nil

	// Only read uses these, and recent never runs it twice at a time.
	links             map[linkKey]*link
	pendingHandshakes map[handshakeKey]bool
	previousClients   map[netip.Addr]client
	observed          bool

	watchMu      sync.Mutex // one page watches for all
	mu           sync.Mutex // guards the fields below
	newFlows     map[newFlowKey]flows.Flow
	missedEvents bool
}

// newFlowKey names the new connections from one address to another.
type newFlowKey struct {
	client   netip.Addr
	frontend netip.AddrPort
	protocol string
}

// flowWriter decodes the output of `minato flows -o json`.
type flowWriter struct {
	yield       func(flows.Flow)
	partialLine []byte // of an unfinished line
}

func (w *flowWriter) Write(p []byte) (int, error) {
	for line := range bytes.Lines(p) {
		w.partialLine = append(w.partialLine, line...)
		if line[len(line)-1] != '\n' {
			break
		}
		var f flows.Flow
		if err := json.Unmarshal(w.partialLine, &f); err != nil {
			return 0, fmt.Errorf("read a connection: %w", err)
		}
		w.partialLine = w.partialLine[:0]
		w.yield(f)
	}
	return len(p), nil
}

// watchNewFlows notes new connections until ctx ends. A list misses those that a backend refuses, because the kernel forgets
// them at once. It returns immediately if another page watches.
func (r *recorder) watchNewFlows(ctx context.Context) {
	if !r.watchMu.TryLock() {
		return
	}
	defer r.watchMu.Unlock()

	record := func(f flows.Flow) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case f.Event == printer.EventMissed || len(r.newFlows) == maxPending:
			r.missedEvents = true
		case f.Event == "new" && f.Service != "":
			if r.newFlows == nil {
				r.newFlows = map[newFlowKey]flows.Flow{}
			}
			r.newFlows[newFlowKey{f.Client.Addr(), f.Frontend, f.Protocol}] = f
		}
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON, Watch: true}, &flowWriter{yield: record})
	if err != nil && ctx.Err() == nil {
		record(flows.Flow{Event: printer.EventMissed})
	}
}

// readTraffic lists the connections of all nodes, and adds them to the links. Its problems are part of the result, so that a
// missing right is not tried again every second.
func (r *recorder) readTraffic(ctx context.Context) (traffic, error) {
	r.mu.Lock()
	newFlows := r.newFlows
	missed := r.missedEvents
	r.newFlows = nil
	r.missedEvents = false
	r.mu.Unlock()

	var podsErr error
	counter := &linkCounter{
		recorder:     r,
		currentLinks: map[linkKey]*link{},
		handshakes:   map[handshakeKey]bool{},
		incomplete:   missed,
		clients: sync.OnceValue(func() *clientIndex { // a cluster without flows needs no pods
			var pods []model.Pod
			pods, podsErr = r.Pods(ctx)
			d := newClientIndex(r.Source.Current(), pods, r.previousClients)
			if !r.isRemote() {
				d.addProxies()
			}
			return d
		}),
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON}, &flowWriter{yield: counter.countFlow})
	if errors.Is(err, errNoFlows) {
		r.links = nil
		r.observed = false
		return traffic{}, nil
	}

	for _, f := range newFlows {
		counter.countFlow(f)
	}

	r.observed = r.observed || err == nil || len(counter.currentLinks) > 0
	r.pendingHandshakes = counter.handshakes
	result := traffic{listedAt: time.Now(), observed: r.observed}
	r.mergeLinks(counter, result.listedAt)
	if len(r.links) > 0 {
		d := counter.clients()
		result.workloads = d.workloads
		r.previousClients = d.used
		for _, l := range r.links {
			l.origin = d.liveOrigin(client{l.from, l.origin})
		}

		r.recheckDenials(ctx, result.listedAt)
		for _, l := range r.links {
			result.links = append(result.links, *l)
		}

		slices.SortFunc(result.links, func(a, b link) int {
			return cmp.Or(a.from.Compare(b.from), a.to.Compare(b.to), cmp.Compare(a.port, b.port),
				cmp.Compare(a.protocol, b.protocol))
		})
	}

	if err := cmp.Or(err, podsErr); err != nil {
		result.problem = err.Error()
	} else if counter.incomplete {
		result.problem = "events were lost, or there are too many to record"
	}
	return result, nil
}

// mergeLinks replaces the links that a list has, and forgets old ones.
func (r *recorder) mergeLinks(counter *linkCounter, now time.Time) {
	for key, l := range counter.currentLinks {
		l.seenAt, l.deniedAt = now, now
		if old := r.links[key]; old != nil && l.deniedPackets <= old.deniedPackets {
			l.deniedAt = old.deniedAt
			l.recheckedAt = old.recheckedAt
			l.nowAllowed = old.nowAllowed && l.deniedPackets > 0
		}
	}

	for _, old := range slices.SortedFunc(maps.Values(r.links), func(a, b *link) int { return b.seenAt.Compare(a.seenAt) }) {
		if counter.currentLinks[old.linkKey] == nil && now.Sub(old.seenAt) < linkTTL && len(counter.currentLinks) < MaxLinks {
			old.count = old.unanswered
			counter.currentLinks[old.linkKey] = old
		}
	}
	r.links = counter.currentLinks
}

// recheckDenials asks whether the policies now allow the links whose denials have stopped. It takes a few of them in turn.
func (r *recorder) recheckDenials(ctx context.Context, now time.Time) {
	const maxRechecks = 4
	due := slices.DeleteFunc(slices.Collect(maps.Values(r.links)),
		func(l *link) bool { return l.deniedPackets == 0 || l.nowAllowed || l.deniedAt == now || l.origin == "" })
	slices.SortFunc(due, func(a, b *link) int { return a.recheckedAt.Compare(b.recheckedAt) })
	for _, l := range due[:min(len(due), maxRechecks)] {
		answer, err := r.Explain(ctx, explain.Query{To: l.addr.String(), From: l.origin, Protocol: l.protocol})
		policies := cmp.Or(answer.NetworkPolicies, new(explain.PolicyReport))
		l.recheckedAt, l.nowAllowed = now, err == nil && answer.Verdict == explain.Delivered &&
			!slices.ContainsFunc(policies.Decisions,
				func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed })
		if l.nowAllowed && r.onAllowed != nil {
			r.onAllowed()
		}
	}
}

// linkCounter counts the connections of one list.
type linkCounter struct {
	*recorder
	clients        func() *clientIndex
	currentLinks   map[linkKey]*link
	handshakes     map[handshakeKey]bool
	incomplete     bool
	linksByBackend map[backendPort]linkKey // nil until the first denial
}

type backendPort struct {
	addr     netip.AddrPort
	protocol string
}

func (c *linkCounter) countFlow(f flows.Flow) {
	denied := f.State == flows.Denied
	c.incomplete = c.incomplete || f.Event == printer.EventMissed
	if (f.Service == "" && !denied) || f.State == flows.Ended {
		return
	}

	key := linkKey{to: serviceRef(explain.ParseObjectName(f.Service)), port: f.Frontend.Port(), protocol: f.Protocol}
	addr := f.Frontend
	unanswered := false
	if denied {
		key = c.denialTarget(f)
		addr = f.Backend
	} else if f.State == "syn sent" && f.Event == "" { // a handshake is under way, unless the last list had it too
		a := handshakeKey{f.Client, f.Frontend}
		unanswered = c.pendingHandshakes[a]
		if len(c.handshakes) < maxPending {
			c.handshakes[a] = true
		}
	}

	from := c.clients().clientAt(f.Client.Addr(), f.ClientPod)
	key.from = from.workload
	l := c.currentLinks[key]
	fails := denied || unanswered
	if l == nil {
		if n := len(c.currentLinks); (n >= MaxLinks && !fails) || n >= MaxLinks+MaxLinks/5 {
			c.incomplete = true
			return
		}
		l = &link{linkKey: key}
		c.currentLinks[key] = l
	}

	// The smallest origin is taken, so that the order of the list changes nothing.
	if l.origin == "" || (fails && !l.isFailing()) || (fails == l.isFailing() && from.origin < l.origin) {
		l.origin, l.addr, l.external = from.origin, addr, !denied && f.Kind != model.ClusterIP.String()
	}

	switch {
	case denied:
		l.deniedPackets += f.Packets
	case unanswered:
		l.count, l.unanswered = l.count+1, l.unanswered+1
	case f.Event == "":
		l.count++
	}
}

// denialTarget returns the destination of a denial, which has only the address after translation.
func (c *linkCounter) denialTarget(f flows.Flow) linkKey {
	d := c.clients()
	if c.linksByBackend == nil {
		c.linksByBackend = map[backendPort]linkKey{}
		for s := range d.snapshot.Services() {
			for _, p := range s.Ports {
				for b := range s.Backends(p.Name, p.Protocol) {
					backend := backendPort{b.Addr, p.Protocol.String()}
					if _, taken := c.linksByBackend[backend]; !taken {
						c.linksByBackend[backend] = linkKey{to: serviceRef(s.Name), port: p.Port, protocol: backend.protocol}
					}
				}
			}
		}
	}

	if key, ok := c.linksByBackend[backendPort{f.Backend, f.Protocol}]; ok {
		return key
	}
	return linkKey{to: d.clientAt(f.Backend.Addr(), f.BackendPod).workload, port: f.Backend.Port(), protocol: f.Protocol}
}

func serviceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
