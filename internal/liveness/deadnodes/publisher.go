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

	"minato/internal/liveness/heartbeat"
	"minato/internal/model"
	"minato/internal/statuswriter/leader"
)

const (
	// removeLiveNodeDelay is how long an agent waits before it removes a node from the Lease that it still considers
	// alive. Another agent may just have noticed the node's failure sooner.
	removeLiveNodeDelay = time.Second

	// All agents notice a dead node at about the same time. To avoid write conflicts, they write in the order of their
	// names, staggerInterval apart.
	staggerInterval = 20 * time.Millisecond
	maxStaggerSteps = 8

	minRetryDelay = 200 * time.Millisecond
	maxRetryDelay = 30 * time.Second
	writeTimeout  = 2 * time.Second
)

// Publisher runs in each agent. It lists a node in the Lease when that node's heartbeats stop.
type Publisher struct {
	cfg         Config
	nodeName    string
	isNodeReady func(node string) bool
	state       *leaseState
	membership  atomic.Pointer[heartbeat.Membership]

	listedDuringOutage map[string]bool // dead nodes that must not be added to the Lease again until they recover
}

// writeAttempt records the last write of the Lease. Repeating that write would only cause a conflict, so it is not
// repeated before repeatAt.
type writeAttempt struct {
	baseLease *coordinationv1.Lease
	nodes     []string
	repeatAt  time.Time
}

// NewPublisher returns the Publisher for a node. ready reports whether the API considers a node Ready.
func NewPublisher(cfg Config, node string, ready func(node string) bool) *Publisher {
	p := &Publisher{
		cfg:                cfg,
		nodeName:           node,
		isNodeReady:        ready,
		state:              newLeaseState(),
		listedDuringOutage: map[string]bool{},
	}
	p.membership.Store(&heartbeat.Membership{})
	return p
}

// SetMembership tells the Publisher which agents are alive. It does not block, and may be called from any goroutine.
func (p *Publisher) SetMembership(m heartbeat.Membership) {
	if m.FromVerdicts {
		m = heartbeat.Membership{} // these peers come from the Lease, and must not be written back
	}
	p.membership.Store(&m)
	p.state.changed.Notify()
}

// Run updates the Lease until ctx is canceled, and then returns nil. An agent that has never received a heartbeat from
// another agent sends no API requests.
func (p *Publisher) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()

	startWatch := sync.OnceFunc(func() { watching.Go(func() { p.state.watch(ctx, p.cfg) }) })
	var retryDelay time.Duration
	var last writeAttempt
	var staggered, warned bool
	for {
		m := p.membership.Load()
		now := time.Now()
		if len(m.Peers) > 1 {
			startWatch()
		}

		lease, listedSince := p.state.get()
		wanted := p.desiredNodes(m, listedSince, now)
		changed := p.state.changed
		timer := timerForNextAge(listedSince, now, removeLiveNodeDelay, entryTTL)
		switch {
		case listedSince == nil || slices.Equal(wanted, slices.Sorted(maps.Keys(listedSince))):
			// The Lease has not been read yet, or is already correct.
			staggered = false
			retryDelay = 0
		case !staggered:
			// Let the agents whose names sort earlier write first. Ignore changes until the timer fires.
			staggered = true
			changed = nil
			timer = time.After(p.staggerDelay(m))
		case lease == last.baseLease && slices.Equal(wanted, last.nodes) && now.Before(last.repeatAt):
			// The same update was sent a moment ago, so wait before repeating it.
			timer = time.After(last.repeatAt.Sub(now))
		default:
			err := p.writeLease(ctx, lease, wanted)
			if apierrors.IsForbidden(err) && !warned {
				p.cfg.warnForbidden("write", err)
				warned = true
			}
			// Back off even after a success, because the watch may not have delivered the new Lease yet.
			retryDelay = min(max(2*retryDelay, minRetryDelay), maxRetryDelay)
			last = writeAttempt{baseLease: lease, nodes: wanted, repeatAt: time.Now().Add(retryDelay)}
			timer = time.After(retryDelay)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-timer:
		}
	}
}

// desiredNodes returns the nodes that the Lease should list, sorted. It also updates p.listedDuringOutage, so that a
// node is added only once per outage.
func (p *Publisher) desiredNodes(
	m *heartbeat.Membership, listedSince map[string]time.Time, now time.Time,
) (nodes []string) {
	deadNodes := m.DeadNodes()
	maps.DeleteFunc(p.listedDuringOutage, func(node string, _ bool) bool { return !slices.Contains(deadNodes, node) })

	isCutOff := m.Standing == model.CutOff
	for node, listedAt := range listedSince {
		peer, _ := m.Peer(node)
		if peer.State == model.PeerDead {
			p.listedDuringOutage[node] = true
		}

		// Keep an entry until it expires. If this agent can reach the node, drop the entry after removeLiveNodeDelay.
		reachable := !isCutOff && !peer.Unheard && peer.State != model.PeerDead && peer.State != model.PeerPartitioned
		age := now.Sub(listedAt)
		if age < entryTTL && (!reachable || age < removeLiveNodeDelay) {
			nodes = append(nodes, node)
		}
	}

	// Add nodes only while this agent is healthy. One that is cut off may be the only one that cannot reach them.
	if self, _ := m.Peer(p.nodeName); self.State == model.PeerHealthy && !isCutOff {
		for _, node := range deadNodes {
			if !p.listedDuringOutage[node] && p.isNodeReady(node) {
				nodes = append(nodes, node)
			}
		}
	}

	slices.Sort(nodes)
	return nodes
}

// staggerDelay returns how long this agent waits before a write: one staggerInterval for each healthy agent whose name
// sorts before its own, up to maxStaggerSteps.
func (p *Publisher) staggerDelay(m *heartbeat.Membership) time.Duration {
	before := 0
	for _, peer := range m.Peers {
		if peer.NodeName < p.nodeName && peer.State == model.PeerHealthy {
			before++
		}
	}
	return staggerInterval * time.Duration(min(before, maxStaggerSteps))
}

// writeLease creates the Lease, or updates base, to list the nodes. It fails if another agent has written the Lease
// since base was read.
func (p *Publisher) writeLease(ctx context.Context, base *coordinationv1.Lease, nodes []string) error {
	annotations := map[string]string{DeadNodesAnnotation: strings.Join(nodes, ",")}
	err := p.cfg.writeAnnotations(ctx, base, p.nodeName, annotations)
	if err == nil {
		p.cfg.Log.Info("published the silent nodes", "nodes", nodes)
	}
	return err
}

// writeAnnotations creates the Lease, or updates base, with some annotations changed. writer is the name of this node.
func (c Config) writeAnnotations(
	ctx context.Context, base *coordinationv1.Lease, writer string, annotations map[string]string,
) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: c.Namespace, Name: LeaseName}}
	if base != nil {
		lease = base.DeepCopy()
	}

	for key, value := range annotations {
		metav1.SetMetaDataAnnotation(&lease.ObjectMeta, key, value)
	}
	lease.Spec.HolderIdentity = &writer
	lease.Spec.RenewTime = new(metav1.NowMicro())

	leases := leader.NewLeaseClient(c.Client).Leases(c.Namespace)
	var err error
	if base == nil {
		_, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	} else {
		_, err = leases.Update(ctx, lease, metav1.UpdateOptions{})
	}
	return err
}
