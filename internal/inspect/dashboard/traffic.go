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

	linkLife    = 10 * time.Minute // after the last connection
	denialFresh = time.Minute      // nodes list a denial for longer, although the policy may have been fixed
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
	origin     string         // of one of the connections, if possible a failing one
	addr       netip.AddrPort // its destination
	external   bool           // that is no ClusterIP
	count      int
	unanswered int
	denied     uint64    // packets
	deniedAt   time.Time // when they last became more
	askedAt    time.Time // when explain was last asked whether they are still denied
	cured      bool      // it has said no since then
	seen       time.Time
}

func (l *link) failing() bool { return l.denied > 0 || l.unanswered > 0 }

// traffic says who has connected to whom.
type traffic struct {
	at        time.Time
	observed  bool // the nodes have reported their connections at least once
	links     []link
	workloads map[string]model.ObjectRef // by "namespace/name" of the pod
	problem   string                     // why connections may be missing
}

// attempt names a connection that has no answer yet.
type attempt struct{ client, frontend netip.AddrPort }

// recorder condenses connections into links. Its memory does not grow with the number of connections.
type recorder struct {
	Config
	onCure func() // may be nil

	// Only read uses these, and recent never runs it twice at a time.
	links    map[linkKey]*link
	waiting  map[attempt]bool
	earlier  map[netip.Addr]client
	observed bool

	watching sync.Mutex // one page watches for all
	mu       sync.Mutex // guards the fields below
	begun    map[beginning]flows.Flow
	missed   bool
}

// beginning names the new connections from one address to another.
type beginning struct {
	client   netip.Addr
	frontend netip.AddrPort
	protocol string
}

// flowWriter decodes the output of `minato flows -o json`.
type flowWriter struct {
	yield func(flows.Flow)
	rest  []byte // of an unfinished line
}

func (w *flowWriter) Write(p []byte) (int, error) {
	for line := range bytes.Lines(p) {
		w.rest = append(w.rest, line...)
		if line[len(line)-1] != '\n' {
			break
		}
		var f flows.Flow
		if err := json.Unmarshal(w.rest, &f); err != nil {
			return 0, fmt.Errorf("read a connection: %w", err)
		}
		w.rest = w.rest[:0]
		w.yield(f)
	}
	return len(p), nil
}

// watch notes new connections until ctx ends. A list misses those that a backend refuses, because the kernel forgets
// them at once. It returns immediately if another page watches.
func (r *recorder) watch(ctx context.Context) {
	if !r.watching.TryLock() {
		return
	}
	defer r.watching.Unlock()

	note := func(f flows.Flow) {
		r.mu.Lock()
		defer r.mu.Unlock()
		switch {
		case f.Event == printer.EventMissed || len(r.begun) == maxPending:
			r.missed = true
		case f.Event == "new" && f.Service != "":
			if r.begun == nil {
				r.begun = map[beginning]flows.Flow{}
			}
			r.begun[beginning{f.Client.Addr(), f.Frontend, f.Protocol}] = f
		}
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON, Watch: true}, &flowWriter{yield: note})
	if err != nil && ctx.Err() == nil {
		note(flows.Flow{Event: printer.EventMissed})
	}
}

// read lists the connections of all nodes, and adds them to the links. Its problems are part of the result, so that a
// missing right is not tried again every second.
func (r *recorder) read(ctx context.Context) (traffic, error) {
	r.mu.Lock()
	begun := r.begun
	missed := r.missed
	r.begun = nil
	r.missed = false
	r.mu.Unlock()

	var podsErr error
	t := &tally{
		recorder: r,
		found:    map[linkKey]*link{},
		attempts: map[attempt]bool{},
		missed:   missed,
		directory: sync.OnceValue(func() *directory { // a cluster without flows needs no pods
			var pods []model.Pod
			pods, podsErr = r.Pods(ctx)
			d := newDirectory(r.Source.Current(), pods, r.earlier)
			if !r.remote() {
				d.addProxies()
			}
			return d
		}),
	}

	err := r.Flows(ctx, controlsocket.Query{Output: controlsocket.OutputJSON}, &flowWriter{yield: t.add})
	if errors.Is(err, errNoFlows) {
		r.links = nil
		r.observed = false
		return traffic{}, nil
	}

	for _, f := range begun {
		t.add(f)
	}

	r.observed = r.observed || err == nil || len(t.found) > 0
	r.waiting = t.attempts
	out := traffic{at: time.Now(), observed: r.observed}
	r.remember(t, out.at)
	if len(r.links) > 0 {
		d := t.directory()
		out.workloads = d.workloads
		r.earlier = d.used
		for _, l := range r.links {
			l.origin = d.origin(client{l.from, l.origin})
		}

		r.findCured(ctx, out.at)
		for _, l := range r.links {
			out.links = append(out.links, *l)
		}

		slices.SortFunc(out.links, func(a, b link) int {
			return cmp.Or(a.from.Compare(b.from), a.to.Compare(b.to), cmp.Compare(a.port, b.port),
				cmp.Compare(a.protocol, b.protocol))
		})
	}

	if err := cmp.Or(err, podsErr); err != nil {
		out.problem = err.Error()
	} else if t.missed {
		out.problem = "events were lost, or there are too many to record"
	}
	return out, nil
}

// remember replaces the links that a list has, and forgets old ones.
func (r *recorder) remember(t *tally, now time.Time) {
	for key, l := range t.found {
		l.seen, l.deniedAt = now, now
		if old := r.links[key]; old != nil && l.denied <= old.denied {
			l.deniedAt = old.deniedAt
			l.askedAt = old.askedAt
			l.cured = old.cured && l.denied > 0
		}
	}

	for _, old := range slices.SortedFunc(maps.Values(r.links), func(a, b *link) int { return b.seen.Compare(a.seen) }) {
		if t.found[old.linkKey] == nil && now.Sub(old.seen) < linkLife && len(t.found) < MaxLinks {
			old.count = old.unanswered
			t.found[old.linkKey] = old
		}
	}
	r.links = t.found
}

// findCured asks whether the policies now allow the links whose denials have stopped. It takes a few of them in turn.
func (r *recorder) findCured(ctx context.Context, now time.Time) {
	const most = 4
	due := slices.DeleteFunc(slices.Collect(maps.Values(r.links)),
		func(l *link) bool { return l.denied == 0 || l.cured || l.deniedAt == now || l.origin == "" })
	slices.SortFunc(due, func(a, b *link) int { return a.askedAt.Compare(b.askedAt) })
	for _, l := range due[:min(len(due), most)] {
		answer, err := r.Explain(ctx, explain.Query{To: l.addr.String(), From: l.origin, Protocol: l.protocol})
		policies := cmp.Or(answer.NetworkPolicies, new(explain.PolicyReport))
		l.askedAt, l.cured = now, err == nil && answer.Verdict == explain.Delivered &&
			!slices.ContainsFunc(policies.Decisions,
				func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed })
		if l.cured && r.onCure != nil {
			r.onCure()
		}
	}
}

// tally counts the connections of one list.
type tally struct {
	*recorder
	directory func() *directory
	found     map[linkKey]*link
	attempts  map[attempt]bool
	missed    bool
	ports     map[backendPort]linkKey // nil until the first denial
}

type backendPort struct {
	addr     netip.AddrPort
	protocol string
}

func (t *tally) add(f flows.Flow) {
	denied := f.State == flows.Denied
	t.missed = t.missed || f.Event == printer.EventMissed
	if (f.Service == "" && !denied) || f.State == flows.Ended {
		return
	}

	key := linkKey{to: serviceRef(explain.ParseObjectName(f.Service)), port: f.Frontend.Port(), protocol: f.Protocol}
	addr := f.Frontend
	unanswered := false
	if denied {
		key = t.target(f)
		addr = f.Backend
	} else if f.State == "syn sent" && f.Event == "" { // a handshake is under way, unless the last list had it too
		a := attempt{f.Client, f.Frontend}
		unanswered = t.waiting[a]
		if len(t.attempts) < maxPending {
			t.attempts[a] = true
		}
	}

	from := t.directory().at(f.Client.Addr(), f.ClientPod)
	key.from = from.workload
	l := t.found[key]
	fails := denied || unanswered
	if l == nil {
		if n := len(t.found); (n >= MaxLinks && !fails) || n >= MaxLinks+MaxLinks/5 {
			t.missed = true
			return
		}
		l = &link{linkKey: key}
		t.found[key] = l
	}

	// The smallest origin is taken, so that the order of the list changes nothing.
	if l.origin == "" || (fails && !l.failing()) || (fails == l.failing() && from.origin < l.origin) {
		l.origin, l.addr, l.external = from.origin, addr, !denied && f.Kind != model.ClusterIP.String()
	}

	switch {
	case denied:
		l.denied += f.Packets
	case unanswered:
		l.count, l.unanswered = l.count+1, l.unanswered+1
	case f.Event == "":
		l.count++
	}
}

// target returns the destination of a denial, which has only the address after translation.
func (t *tally) target(f flows.Flow) linkKey {
	d := t.directory()
	if t.ports == nil {
		t.ports = map[backendPort]linkKey{}
		for s := range d.snapshot.Services() {
			for _, p := range s.Ports {
				for b := range s.Backends(p.Name, p.Protocol) {
					at := backendPort{b.Addr, p.Protocol.String()}
					if _, taken := t.ports[at]; !taken {
						t.ports[at] = linkKey{to: serviceRef(s.Name), port: p.Port, protocol: at.protocol}
					}
				}
			}
		}
	}

	if key, is := t.ports[backendPort{f.Backend, f.Protocol}]; is {
		return key
	}
	return linkKey{to: d.at(f.Backend.Addr(), f.BackendPod).workload, port: f.Backend.Port(), protocol: f.Protocol}
}

func serviceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
