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

const (
	// MaxLinks limits how many links (pairs of client workload and destination port) are remembered. Another 20% are
	// allowed for links whose connections fail.
	MaxLinks = 5000
	// maxFlowsBetweenListings limits the connections remembered from one listing of conntrack to the next. It applies
	// separately to new connections and to unanswered TCP handshakes.
	maxFlowsBetweenListings = 5000

	linkTTL      = 10 * time.Minute // how long a link is kept after its last connection
	maxDenialAge = time.Minute      // an older NetworkPolicy denial may be fixed by now, so it is only doubtful
)

// errNoFlows is returned by Config.Flows if the cluster has no agents to report connections.
var errNoFlows = errors.New("the cluster has no agents")

// linkKey identifies the connections from one workload to one port.
type linkKey struct {
	from model.ObjectRef
	// to is the destination Service. For a denied connection to an address outside any Service, it is the workload at that
	// address.
	to       model.ObjectRef
	port     uint16 // a NodePort, or a port of the destination
	protocol string
}

// link summarizes the connections from one workload to one port. Its counters are from the most recent conntrack
// listing that had such a connection.
type link struct {
	linkKey
	sampleSource    string         // source of a sample connection, preferably a failing one
	sampleDest      netip.AddrPort // destination of the sample connection
	isExternal      bool           // sampleDest is not a ClusterIP
	connectionCount int
	unansweredCount int
	deniedPackets   uint64
	deniedAt        time.Time // when deniedPackets last increased
	recheckedAt     time.Time // when recheckDenials last evaluated the policies
	isAllowedNow    bool      // the policies allowed the connection at that recheck
	seenAt          time.Time
}

func (l *link) isFailing() bool { return l.deniedPackets > 0 || l.unansweredCount > 0 }

// traffic holds the recorded connections between workloads.
type traffic struct {
	listedAt         time.Time
	hasListedFlows   bool // the nodes have reported their connections at least once
	links            []link
	workloads        map[string]model.ObjectRef // by "namespace/name" of the pod
	incompleteReason string                     // why connections may be missing
}

// handshakeKey identifies a TCP connection whose SYN has not been answered yet.
type handshakeKey struct{ client, frontend netip.AddrPort }

// recorder aggregates connections into links, one per client workload and destination port. Its memory does not grow
// with the number of connections.
type recorder struct {
	Config
	onDenialResolved func() // called when NetworkPolicies allow a link that they used to deny; may be nil

	// Only readTraffic uses these fields, and throttledReader never runs it concurrently.
	links             map[linkKey]*link
	pendingHandshakes map[handshakeKey]bool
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

	var podsErr error
	counter := &linkCounter{
		recorder:          r,
		currentLinks:      map[linkKey]*link{},
		openHandshakes:    map[handshakeKey]bool{},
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
	if errors.Is(err, errNoFlows) {
		r.links = nil
		r.hasListedFlows = false
		return traffic{}, nil
	}

	for _, f := range newFlows {
		counter.countFlow(f)
	}

	r.hasListedFlows = r.hasListedFlows || err == nil || len(counter.currentLinks) > 0
	r.pendingHandshakes = counter.openHandshakes
	result := traffic{listedAt: time.Now(), hasListedFlows: r.hasListedFlows}
	r.mergeLinks(counter, result.listedAt)
	if len(r.links) > 0 {
		index := counter.clients()
		result.workloads = index.workloads
		r.previousClients = index.lookedUpPods
		// The pod of a link's sample connection may be gone. If so, use another pod of its workload.
		for _, l := range r.links {
			l.sampleSource = index.runningSource(client{workload: l.from, explainFrom: l.sampleSource})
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
		result.incompleteReason = err.Error()
	} else if counter.missedConnections {
		result.incompleteReason = "events were lost, or there are too many to record"
	}
	return result, nil
}

// mergeLinks replaces the recorded links with the newly counted ones. Links that are missing from the new listing are
// kept for linkTTL, newest first, as long as there is room.
func (r *recorder) mergeLinks(counter *linkCounter, now time.Time) {
	for key, l := range counter.currentLinks {
		l.seenAt, l.deniedAt = now, now
		// If no more packets were denied since the previous listing, carry over the link's denial state.
		if old := r.links[key]; old != nil && l.deniedPackets <= old.deniedPackets {
			l.deniedAt = old.deniedAt
			l.recheckedAt = old.recheckedAt
			l.isAllowedNow = old.isAllowedNow && l.deniedPackets > 0
		}
	}

	newestFirst := slices.SortedFunc(maps.Values(r.links), func(a, b *link) int { return b.seenAt.Compare(a.seenAt) })
	for _, old := range newestFirst {
		expired := now.Sub(old.seenAt) >= linkTTL
		if counter.currentLinks[old.linkKey] == nil && !expired && len(counter.currentLinks) < MaxLinks {
			old.connectionCount = old.unansweredCount // the connections are closed now; keep only the failed ones
			counter.currentLinks[old.linkKey] = old
		}
	}
	r.links = counter.currentLinks
}

// recheckDenials finds out whether NetworkPolicies have been changed to allow links that they denied earlier. Each call
// evaluates only a few links, starting with the least recently checked.
func (r *recorder) recheckDenials(ctx context.Context, now time.Time) {
	const maxRechecks = 4

	// Skip links that are not denied, that were denied again just now, or whose client workload has no pod left.
	due := slices.DeleteFunc(slices.Collect(maps.Values(r.links)),
		func(l *link) bool {
			return l.deniedPackets == 0 || l.isAllowedNow || l.deniedAt == now || l.sampleSource == ""
		})
	slices.SortFunc(due, func(a, b *link) int { return a.recheckedAt.Compare(b.recheckedAt) })

	for _, l := range due[:min(len(due), maxRechecks)] {
		answer, err := r.Explain(ctx, explain.Query{To: l.sampleDest.String(), From: l.sampleSource, Protocol: l.protocol})
		policies := cmp.Or(answer.NetworkPolicies, new(explain.PolicyReport))
		notAllowed := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
		delivered := err == nil && answer.Verdict == explain.Delivered

		l.recheckedAt = now
		l.isAllowedNow = delivered && !slices.ContainsFunc(policies.Decisions, notAllowed)
		if l.isAllowedNow && r.onDenialResolved != nil {
			r.onDenialResolved()
		}
	}
}

// linkCounter groups the connections of one listing into links.
type linkCounter struct {
	*recorder
	clients           func() *clientIndex
	currentLinks      map[linkKey]*link
	openHandshakes    map[handshakeKey]bool
	missedConnections bool
	backendPorts      flows.ServicePorts // nil until the first denial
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
	unanswered := false
	if denied {
		key = c.denialTarget(f)
		addr = f.Backend
	} else if f.State == "syn sent" && f.Event == "" {
		// The flow comes from a listing, since it has no Event. If the previous listing also had this connection in the state
		// "syn sent", its SYN is unanswered.
		handshake := handshakeKey{f.Client, f.Frontend}
		unanswered = c.pendingHandshakes[handshake]
		if len(c.openHandshakes) < maxFlowsBetweenListings {
			c.openHandshakes[handshake] = true
		}
	}

	from := c.clients().clientAt(f.Client.Addr(), f.ClientPod)
	key.from = from.workload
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
	firstFailure := fails && !l.isFailing()
	sortsFirst := fails == l.isFailing() && from.explainFrom < l.sampleSource
	if l.sampleSource == "" || firstFailure || sortsFirst {
		l.sampleSource = from.explainFrom
		l.sampleDest = addr
		l.isExternal = !denied && f.Kind != model.ClusterIP.String()
	}

	switch {
	case denied:
		l.deniedPackets += f.Packets
	case unanswered:
		l.connectionCount++
		l.unansweredCount++
	case f.Event == "": // count listed connections only: one from the watch may be closed by now
		l.connectionCount++
	}
}

// denialTarget returns the destination of a denied connection. A denial has only the address after DNAT, so the Service
// is looked up by its backend.
func (c *linkCounter) denialTarget(f flows.Flow) linkKey {
	index := c.clients()
	if c.backendPorts == nil {
		c.backendPorts = flows.NewBackendPorts(index.snapshot)
	}

	if port, ok := c.backendPorts.Lookup(f); ok {
		return linkKey{to: serviceRef(port.Service), port: port.Port, protocol: f.Protocol}
	}

	target := index.clientAt(f.Backend.Addr(), f.BackendPod)
	return linkKey{to: target.workload, port: f.Backend.Port(), protocol: f.Protocol}
}

func serviceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
