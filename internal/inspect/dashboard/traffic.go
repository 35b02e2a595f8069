package dashboard

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/flows/printer"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/nfnl"
)

const (
	// MaxLinks limits how many links (pairs of client workload and destination port) are remembered. Another 20% are
	// allowed for links whose connections fail.
	MaxLinks = 5000
	// maxFlowsBetweenListings limits the connections remembered from one listing of conntrack to the next. It applies
	// separately to new connections and to unanswered TCP handshakes.
	maxFlowsBetweenListings = 5000
	// maxKnownConnections limits the connections that are remembered to tell new ones from old ones.
	maxKnownConnections = 500_000
	// knownConnectionTTL is how long such a connection is remembered. It is missing while its node does not answer.
	knownConnectionTTL = 2 * time.Minute

	linkTTL = 10 * time.Minute // how long a link is kept after its last connection
)

// errNoAgents is returned by Config.Flows and Config.Observe if the cluster has no pods of minato to ask.
var errNoAgents = errors.New("the cluster has no agents")

// traffic holds the recorded connections between workloads.
type traffic struct {
	hasListedFlows   bool // the nodes have reported their connections at least once
	links            []link
	workloads        map[string]model.ObjectRef // by "namespace/name" of the pod
	incompleteReason string                     // why connections may be missing
}

// connectionKey identifies a connection.
type connectionKey struct {
	client, frontend netip.AddrPort
	protocol         string
}

// recorder aggregates connections into links, one per client workload and destination port. Its memory does not grow
// with the number of connections.
type recorder struct {
	Config
	onDenialResolved func() // called when NetworkPolicies allow a link that they used to deny; may be nil

	// Only readTraffic uses these fields, and throttledReader never runs it concurrently.
	links             map[linkKey]*link
	clock             readingClock
	hashSeed          maphash.Seed
	knownConnections  map[uint64]int64       // when each connection was last listed, in Unix seconds, by its hashed key
	pendingHandshakes map[connectionKey]bool // the unanswered SYNs; true once they are counted as failures
	previousClients   map[netip.Addr]client
	hasListedFlows    bool

	watchMu      sync.Mutex // held during watchNewFlows, so that all browser tabs share one watch
	mu           sync.Mutex // guards the fields below
	newFlows     map[newFlowKey]flows.Flow
	missedEvents bool
}

// newFlowKey groups new connections by client address, frontend and protocol.
type newFlowKey struct {
	client   netip.Addr
	frontend netip.AddrPort
	protocol string
}

// flowDecoder decodes the output of `minato flows -o json`.
type flowDecoder struct {
	yield       func(flows.Flow)
	partialLine []byte // buffered until its newline arrives
}

func (w *flowDecoder) Write(p []byte) (int, error) {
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

// watchNewFlows records new connections until ctx is done. Listing alone would miss the connections that a backend
// refuses, because the kernel forgets them at once. It returns immediately if another page is already watching.
func (r *recorder) watchNewFlows(ctx context.Context) {
	if !r.watchMu.TryLock() {
		return
	}
	defer r.watchMu.Unlock()

	record := func(f flows.Flow) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case f.Event == printer.EventMissed || len(r.newFlows) == maxFlowsBetweenListings:
			r.missedEvents = true
		case f.Event == "new" && f.Service != "":
			if r.newFlows == nil {
				r.newFlows = map[newFlowKey]flows.Flow{}
			}
			r.newFlows[newFlowKey{f.Client.Addr(), f.Frontend, f.Protocol}] = f
		}
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON, Watch: true}, &flowDecoder{yield: record})
	if err != nil && ctx.Err() == nil {
		record(flows.Flow{Event: printer.EventMissed})
	}
}

// readTraffic lists the connections of all nodes and merges them into r.links. It reports failures in
// traffic.incompleteReason. A returned error, such as a missing permission, would be retried every second.
func (r *recorder) readTraffic(ctx context.Context) (traffic, error) {
	r.mu.Lock()
	newFlows := r.newFlows
	missed := r.missedEvents
	r.newFlows = nil
	r.missedEvents = false
	r.mu.Unlock()

	if r.knownConnections == nil {
		r.knownConnections = map[uint64]int64{}
		r.hashSeed = maphash.MakeSeed()
	}

	var podsErr error
	counter := &linkCounter{
		recorder:          r,
		currentLinks:      map[linkKey]*link{},
		listedAt:          time.Now().Unix(),
		openHandshakes:    map[connectionKey]bool{},
		missedConnections: missed,
		clients: sync.OnceValue(func() *clientIndex { // lazy, so that pods are listed only if there are connections
			var pods []model.Pod
			pods, podsErr = r.Pods(ctx)
			index := newClientIndex(r.Source.Current(), pods, r.previousClients)
			if !r.isRemote() {
				index.addProxySourceAddrs()
			}
			return index
		}),
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON}, &flowDecoder{yield: counter.countFlow})
	if errors.Is(err, errNoAgents) {
		r.links = nil
		r.hasListedFlows = false
		return traffic{}, nil
	}

	if ctx.Err() != nil { // throttledReader drops the result, so it must not count as a reading
		return traffic{}, ctx.Err()
	}

	for _, f := range newFlows {
		counter.countFlow(f)
	}

	r.hasListedFlows = r.hasListedFlows || err == nil || len(counter.currentLinks) > 0
	r.pendingHandshakes = counter.openHandshakes
	maps.DeleteFunc(r.knownConnections, func(_ uint64, listedAt int64) bool {
		return time.Since(time.Unix(listedAt, 0)) > knownConnectionTTL
	})

	result := traffic{hasListedFlows: r.hasListedFlows}
	now := time.Now()
	r.mergeLinks(counter, now)
	if len(r.links) > 0 {
		index := counter.clients()
		result.workloads = index.workloads
		r.previousClients = index.lookedUpPods
		// The pod of a link's sample connection may be gone. If so, use another pod of its workload.
		for _, l := range r.links {
			l.sampleSource = index.runningSource(client{workload: l.from, explainFrom: l.sampleSource})
			l.activeSource = index.runningPod(client{workload: l.from, explainFrom: l.activeSource})
		}

		r.diagnoseFailures(ctx, now)
		for _, l := range r.links {
			result.links = append(result.links, *l)
		}

		slices.SortFunc(result.links, func(a, b link) int {
			return cmp.Or(a.from.Compare(b.from), a.to.Compare(b.to), cmp.Compare(a.port, b.port),
				cmp.Compare(a.protocol, b.protocol), model.CompareBool(a.isOutsideDenial, b.isOutsideDenial))
		})
	}

	if err := cmp.Or(err, podsErr); err != nil {
		result.incompleteReason = err.Error()
	} else if counter.missedConnections {
		result.incompleteReason = "events were lost, or there are too many to record"
	}
	return result, nil
}

// mergeLinks replaces the recorded links with the newly counted ones, and extends their histories. Links that are
// missing from the new listing are kept for linkTTL, newest first, as long as there is room.
func (r *recorder) mergeLinks(counter *linkCounter, now time.Time) {
	span := r.clock.tick(now)
	for key, l := range counter.currentLinks {
		l.seenAt = now
		l.continueFrom(r.links[key], now, span)
	}

	newestFirst := slices.SortedFunc(maps.Values(r.links), func(a, b *link) int { return b.seenAt.Compare(a.seenAt) })
	for _, old := range newestFirst {
		// A new pod may connect before the API has its IP. Its connections belong to its workload by now.
		expired := now.Sub(old.seenAt) >= linkTTL || (old.from.Kind == kindUnknown && !old.hasFailures())
		if counter.currentLinks[old.linkKey] == nil && !expired && len(counter.currentLinks) < MaxLinks {
			old.connectionCount = 0
			old.deniedPackets = 0
			old.record(sample{at: now, span: span})
			counter.currentLinks[old.linkKey] = old
		}
	}
	r.links = counter.currentLinks
}

// diagnoseFailures asks explain why the connections of links fail. Each call explains only a few links, starting with
// the least recently explained.
func (r *recorder) diagnoseFailures(ctx context.Context, now time.Time) {
	const maxExplanations = 4

	// Skip the links whose client workload has no pod left.
	due := slices.DeleteFunc(slices.Collect(maps.Values(r.links)), func(l *link) bool {
		return !l.hasFailures() || l.sampleSource == ""
	})
	slices.SortFunc(due, func(a, b *link) int { return a.diagnosis.at.Compare(b.diagnosis.at) })

	for _, l := range due[:min(len(due), maxExplanations)] {
		l.diagnosis.at = now
		result, err := r.Explain(ctx, explain.Query{To: l.sampleDest.String(), From: l.sampleSource, Protocol: l.protocol})
		if err != nil {
			continue
		}
		if resolved := l.applyExplanation(result, now); resolved && r.onDenialResolved != nil {
			r.onDenialResolved()
		}
	}
}

// linkCounter groups the connections of one listing into links.
type linkCounter struct {
	*recorder
	clients           func() *clientIndex
	currentLinks      map[linkKey]*link
	listedAt          int64 // Unix seconds
	openHandshakes    map[connectionKey]bool
	missedConnections bool
	servicePorts      flows.ServicePorts // nil until the first denial
}

// countFlow adds a connection to the counters of its link, and creates the link if there is room.
func (c *linkCounter) countFlow(f flows.Flow) {
	denied := f.State == flows.Denied
	c.missedConnections = c.missedConnections || f.Event == printer.EventMissed
	if (f.Service == "" && !denied) || f.State == flows.Ended {
		return
	}

	key := linkKey{to: serviceRef(explain.ParseObjectName(f.Service)), port: f.Frontend.Port(), protocol: f.Protocol}
	addr := f.Frontend
	if denied {
		key = c.denialTarget(f)
		addr = f.Backend
	}

	// Count listed connections only. A flow with an Event comes from the watch, and the listing may have it too.
	var isNew, unanswered, newlyUnanswered bool
	isListed := !denied && f.Event == ""
	if isListed {
		connection := connectionKey{f.Client, f.Frontend, f.Protocol}
		isNew = c.noteConnection(connection)
		if f.State == nfnl.StateSYNSent {
			unanswered, newlyUnanswered = c.noteHandshake(connection)
		}
	}

	from := c.clients().clientAt(f.Client.Addr(), f.ClientPod)
	key.from = from.workload
	key.isOutsideDenial = denied && key.from.Kind == kindOutside
	l := c.currentLinks[key]
	fails := denied || unanswered
	if l == nil {
		n := len(c.currentLinks)
		full := (n >= MaxLinks && !fails) || n >= MaxLinks+MaxLinks/5
		if full {
			c.missedConnections = true
			return
		}
		l = &link{linkKey: key}
		c.currentLinks[key] = l
	}

	// Each link keeps one sample connection, which the page explains on a click. Prefer a failing connection. Break ties
	// by the source's name, so that the order of the listing does not matter.
	firstFailure := fails && !l.sampleFails
	sortsFirst := fails == l.sampleFails && from.explainFrom < l.sampleSource
	if l.sampleSource == "" || firstFailure || sortsFirst {
		l.sampleSource = from.explainFrom
		l.sampleDest = addr
		l.sampleFails = fails
		l.isExternal = !denied && f.Kind != model.ClusterIP.String()
	}

	l.deniedPackets += f.Packets
	if denied && netpol.DenialTTL-time.Duration(f.TTLSeconds)*time.Second < clearAfter {
		l.hasRecentDenial = true
	}

	isOpen := isListed && f.State != nfnl.StateSYNSent && !nfnl.IsClosedState(f.State)
	if isOpen || isNew {
		l.activeSource = cmp.Or(c.clients().runningPod(from), l.activeSource)
	}
	if isOpen {
		l.connectionCount++
	}
	if isNew {
		l.newConnections++
	}
	if newlyUnanswered {
		l.newlyUnanswered++
	}
}

// noteConnection remembers a connection, and reports whether it is new. If there is no room, it is not counted.
func (c *linkCounter) noteConnection(key connectionKey) (isNew bool) {
	hash := maphash.Comparable(c.hashSeed, key)
	_, known := c.knownConnections[hash]
	if !known && len(c.knownConnections) == maxKnownConnections {
		c.missedConnections = true
		return false
	}

	c.knownConnections[hash] = c.listedAt
	return !known
}

// noteHandshake remembers a connection in the state "syn sent". Its SYN is unanswered if the previous listing had it in
// that state too. It stays listed for minutes after the client has given up, but counts as a failure only once.
func (c *linkCounter) noteHandshake(key connectionKey) (unanswered, isNew bool) {
	counted, unanswered := c.pendingHandshakes[key]
	if len(c.openHandshakes) < maxFlowsBetweenListings {
		c.openHandshakes[key] = unanswered
	}
	return unanswered, unanswered && !counted
}

// denialTarget returns the destination of a denied connection. A denial has only the address after DNAT, so the Service
// is looked up by its backend.
func (c *linkCounter) denialTarget(f flows.Flow) linkKey {
	index := c.clients()
	if c.servicePorts == nil {
		c.servicePorts = flows.NewServicePorts(index.snapshot, model.ServiceName{})
	}

	if port, ok := c.servicePorts.Lookup(f); ok {
		return linkKey{to: serviceRef(port.Service), port: port.Port, protocol: f.Protocol}
	}

	target := index.clientAt(f.Backend.Addr(), f.BackendPod)
	return linkKey{to: target.workload, port: f.Backend.Port(), protocol: f.Protocol}
}

func serviceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
