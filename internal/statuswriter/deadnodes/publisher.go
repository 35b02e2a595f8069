package deadnodes

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/loadbalancer/announce/heartbeat"
	"minato/internal/model"
	"minato/internal/statuswriter/leader"
)

const (
	// An agent may notice a silence later than the one that has written it, but not this much later.
	objection = time.Second
	// Agents write in the order of their names, so that the first one usually spares the others a conflict.
	turn, lastTurn = 20 * time.Millisecond, 8
	// Pauses after failed writes, and the time for one.
	retryMin, retryMax = 200 * time.Millisecond, 30 * time.Second
	writeTime          = 2 * time.Second
)

// Publisher writes the nodes that one agent finds silent.
type Publisher struct {
	cfg    Config
	self   string
	ready  func(node string) bool
	record *record
	heard  atomic.Pointer[heartbeat.Membership]

	reported map[string]bool // silent nodes that were in the Lease during this silence
}

// attempt is a write. The same one would only conflict with it, so it is not repeated before repeatAt.
type attempt struct {
	read     *coordinationv1.Lease
	nodes    []string
	repeatAt time.Time
}

// NewPublisher makes the Publisher of a node. ready reports whether the API takes a node for working.
func NewPublisher(cfg Config, node string, ready func(node string) bool) *Publisher {
	p := &Publisher{cfg: cfg, self: node, ready: ready, record: newRecord(), reported: map[string]bool{}}
	p.heard.Store(&heartbeat.Membership{})
	return p
}

// SetMembership tells the Publisher which agents are alive. It does not block, and may be called from any goroutine.
func (p *Publisher) SetMembership(m heartbeat.Membership) {
	p.heard.Store(&m)
	p.record.changed.Notify()
}

// Run writes until ctx ends, and then returns nil. An agent that has never heard another one sends no request.
func (p *Publisher) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()

	watch := sync.OnceFunc(func() { watching.Go(func() { p.record.watch(ctx, p.cfg) }) })
	var retry time.Duration
	var last attempt
	for waited, warned := false, false; ; {
		m := p.heard.Load()
		now := time.Now()
		if len(m.Peers) > 1 {
			watch()
		}

		lease, since := p.record.get()
		wanted := p.wanted(m, since, now)
		changed, again := p.record.changed, reaches(since, now, objection, lifetime)
		switch {
		case since == nil || slices.Equal(wanted, slices.Sorted(maps.Keys(since))):
			waited = false
			retry = 0
		case !waited:
			waited = true
			changed = nil
			again = time.After(p.turn(m))
		case lease == last.read && slices.Equal(wanted, last.nodes) && now.Before(last.repeatAt):
			again = time.After(last.repeatAt.Sub(now))
		default:
			err := p.write(ctx, lease, wanted)
			if apierrors.IsForbidden(err) && !warned {
				p.cfg.warnOfRights("write", err)
				warned = true
			}
			retry = min(max(2*retry, retryMin), retryMax) // also after a success, in case the watch is behind
			last = attempt{lease, wanted, time.Now().Add(retry)}
			again = time.After(retry)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-again:
		}
	}
}

// wanted returns the nodes that the Lease should list, sorted.
func (p *Publisher) wanted(m *heartbeat.Membership, since map[string]time.Time, now time.Time) (nodes []string) {
	states := map[string]model.PeerState{}
	for _, peer := range m.Peers {
		states[peer.NodeName] = peer.State
	}

	maps.DeleteFunc(p.reported, func(node string, _ bool) bool { return states[node] != model.PeerDead })
	for node, at := range since {
		state, known := states[node]
		if state == model.PeerDead {
			p.reported[node] = true
		}
		works := known && state != model.PeerDead && state != model.PeerPartitioned && states[p.self] != model.PeerPartitioned
		if age := now.Sub(at); age < lifetime && (!works || age < objection) {
			nodes = append(nodes, node)
		}
	}

	// An agent that has just come back hears the others again one by one.
	if states[p.self] == model.PeerHealthy && !m.SuspectsLocalFault {
		for node, state := range states {
			if state == model.PeerDead && !p.reported[node] && p.ready(node) {
				nodes = append(nodes, node)
			}
		}
	}

	slices.Sort(nodes)
	return nodes
}

// turn returns how long this agent leaves a write to those before it.
func (p *Publisher) turn(m *heartbeat.Membership) time.Duration {
	before := 0
	for _, peer := range m.Peers {
		if peer.NodeName < p.self && peer.State == model.PeerHealthy {
			before++
		}
	}
	return turn * time.Duration(min(before, lastTurn))
}

// write fails if another agent has written since the Lease was read.
func (p *Publisher) write(ctx context.Context, read *coordinationv1.Lease, nodes []string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()

	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: p.cfg.Namespace, Name: LeaseName}}
	if read != nil {
		lease = read.DeepCopy()
	}

	metav1.SetMetaDataAnnotation(&lease.ObjectMeta, Annotation, strings.Join(nodes, ","))
	lease.Spec.HolderIdentity, lease.Spec.RenewTime = &p.self, new(metav1.NowMicro())
	leases := leader.NewLeaseClient(p.cfg.Client).Leases(p.cfg.Namespace)
	if read == nil {
		_, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	} else {
		_, err = leases.Update(ctx, lease, metav1.UpdateOptions{})
	}

	if err == nil {
		p.cfg.Log.Info("published the silent nodes", "nodes", nodes)
	}
	return err
}
